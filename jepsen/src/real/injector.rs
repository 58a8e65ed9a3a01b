//! Fault injection inside a real node: wrappers around its clock, disk and transport, controlled by
//! [`ControlCommand`] messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use cairn_kv::Result;
use cairn_kv::env::{BoxFuture, Channel, Clock, Disk, DiskFile, NodeId, Transport};
use cairn_server::node::TestHooks;
use parking_lot::{Condvar, Mutex};

use super::control::{ControlCommand, Direction};

/// The active faults of one node, shared by the wrappers.
#[derive(Default)]
pub struct FaultInjector {
    skew_micros: AtomicI64,
    is_disk_hung: Mutex<bool>,
    disk_resumed: Condvar,
    cuts: Mutex<BTreeMap<NodeId, Direction>>,
}

impl FaultInjector {
    /// Applies a control command.
    pub fn apply(&self, command: ControlCommand) {
        match command {
            ControlCommand::Skew(micros) => self.skew_micros.store(micros, Ordering::SeqCst),
            ControlCommand::Hang => *self.is_disk_hung.lock() = true,
            ControlCommand::Unhang => {
                *self.is_disk_hung.lock() = false;
                self.disk_resumed.notify_all();
            }
            ControlCommand::Cut(node, direction) => {
                self.cuts.lock().insert(node, direction);
            }
            ControlCommand::Heal => self.cuts.lock().clear(),
        }
    }

    /// Returns the test hooks that install the wrappers.
    pub fn hooks(self: &Arc<Self>) -> TestHooks {
        let (clock, disk, transport) = (Arc::clone(self), Arc::clone(self), Arc::clone(self));
        TestHooks {
            clock: Some(Box::new(move |inner| Arc::new(SkewedClock { inner, injector: clock }))),
            disk: Some(Box::new(move |inner| Arc::new(HangingDisk { inner, injector: disk }))),
            transport: Some(Box::new(move |inner| {
                Arc::new(PartitionedTransport { inner, injector: transport })
            })),
            ..TestHooks::default()
        }
    }

    /// Blocks the calling thread while the disk is hung, as a system call would.
    fn wait_for_disk(&self) {
        let mut is_hung = self.is_disk_hung.lock();
        while *is_hung {
            self.disk_resumed.wait(&mut is_hung);
        }
    }

    fn is_cut(&self, node: NodeId, matches_direction: fn(Direction) -> bool) -> bool {
        self.cuts.lock().get(&node).is_some_and(|direction| matches_direction(*direction))
    }
}

struct SkewedClock {
    inner: Arc<dyn Clock>,
    injector: Arc<FaultInjector>,
}

impl Clock for SkewedClock {
    fn wall_micros(&self) -> u64 {
        self.inner.wall_micros().saturating_add_signed(self.injector.skew_micros.load(Ordering::SeqCst))
    }

    fn monotonic_nanos(&self) -> u64 {
        self.inner.monotonic_nanos()
    }
}

struct PartitionedTransport {
    inner: Arc<dyn Transport>,
    injector: Arc<FaultInjector>,
}

impl Transport for PartitionedTransport {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        if !self.injector.is_cut(to, Direction::is_out) {
            self.inner.send(to, channel, frame);
        }
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        Box::pin(async move {
            loop {
                let (from, frame) = self.inner.receive(channel).await;
                if !self.injector.is_cut(from, Direction::is_in) {
                    return (from, frame);
                }
            }
        })
    }
}

struct HangingDisk {
    inner: Arc<dyn Disk>,
    injector: Arc<FaultInjector>,
}

impl Disk for HangingDisk {
    fn list(&self) -> Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
        self.injector.wait_for_disk();
        let inner = self.inner.open(name, create)?;
        Ok(Arc::new(HangingFile { inner, injector: Arc::clone(&self.injector) }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.injector.wait_for_disk();
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.injector.wait_for_disk();
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        self.injector.wait_for_disk();
        self.inner.sync_dir()
    }
}

struct HangingFile {
    inner: Arc<dyn DiskFile>,
    injector: Arc<FaultInjector>,
}

impl DiskFile for HangingFile {
    fn len(&self) -> Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize> {
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.injector.wait_for_disk();
        self.inner.write_at(offset, data)
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        self.injector.wait_for_disk();
        self.inner.sync()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.injector.wait_for_disk();
        self.inner.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use cairn_server::env::SystemClock;
    use cairn_server::env::disk::DirectoryDisk;

    use super::*;

    /// A transport that records the receivers of sent frames and delivers preloaded ones.
    #[derive(Default)]
    struct MockTransport {
        sent: Mutex<Vec<NodeId>>,
        arrived: Mutex<Vec<(NodeId, Bytes)>>,
    }

    impl Transport for MockTransport {
        fn send(&self, to: NodeId, _channel: Channel, _frame: Bytes) {
            self.sent.lock().push(to);
        }

        fn receive(&self, _channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
            let next = self.arrived.lock().remove(0);
            Box::pin(std::future::ready(next))
        }
    }

    #[test]
    fn hung_disk_blocks_callers_until_resumed() {
        let directory = tempfile::tempdir().unwrap();
        let injector = Arc::new(FaultInjector::default());
        let wrap = injector.hooks().disk.expect("the hook is set");
        let disk = wrap(Arc::new(DirectoryDisk::open(directory.path()).unwrap()));
        let file = disk.open("log", true).unwrap();
        injector.apply(ControlCommand::Hang);
        let (done, wait) = mpsc::channel();
        let writer = std::thread::spawn(move || {
            file.write_at(0, b"late").unwrap();
            done.send(()).unwrap();
        });
        assert!(wait.recv_timeout(Duration::from_millis(50)).is_err(), "the disk hangs");
        injector.apply(ControlCommand::Unhang);
        wait.recv_timeout(Duration::from_secs(10)).expect("the disk resumes");
        writer.join().unwrap();
    }

    #[test]
    fn cuts_links_in_one_direction_and_skews_the_clock() {
        let injector = Arc::new(FaultInjector::default());
        let inner = Arc::new(MockTransport::default());
        let hooks = injector.hooks();
        let transport = hooks.transport.expect("the hook is set")(Arc::clone(&inner) as _);
        let send = |to| transport.send(to, Channel::Raft, Bytes::new());
        injector.apply(ControlCommand::Cut(2, Direction::Out));
        injector.apply(ControlCommand::Cut(3, Direction::In));
        send(2);
        send(3);
        assert_eq!(*inner.sent.lock(), [3]);
        *inner.arrived.lock() = [3, 2].map(|from| (from, Bytes::new())).to_vec();
        let next = || futures_util::FutureExt::now_or_never(transport.receive(Channel::Raft)).expect("ready");
        assert_eq!(next().0, 2, "frames from node 3 are dropped");
        injector.apply(ControlCommand::Heal);
        send(2);
        assert_eq!(*inner.sent.lock(), [3, 2]);

        let real = Arc::new(SystemClock::default());
        let clock = hooks.clock.expect("the hook is set")(Arc::clone(&real) as _);
        injector.apply(ControlCommand::Skew(-60_000_000));
        assert!(clock.wall_micros() + 50_000_000 < real.wall_micros());
    }
}
