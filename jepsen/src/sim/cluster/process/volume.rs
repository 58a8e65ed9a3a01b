//! The store directory of a simulated machine, with its free space and its corruption.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::damage::DamageFlag;
use cairn_kv::env::BoxFuture;
use cairn_kv::sim::{DiskFaults, TracedEngine, hash_bytes};
use cairn_server::Result;
use cairn_server::cluster::node_file::NODE_FILE;
use cairn_server::monitoring::disk::DiskSpace;
use cairn_server::node::env::{StoreFiles, StoreVolume};
use cairn_server::repair::quarantine::FORMER_NODE_FILE;
use parking_lot::Mutex;

use super::Process;
use crate::sim::cluster::world::SimCluster;

/// Part of every error that is due to a corrupt block.
pub const CORRUPT_BLOCK: &str = "injected checksum mismatch";

/// Part of every error that is due to a disk without any free space.
pub const NO_SPACE: &str = "ENOSPC";

pub const STORE_PATH: &str = "/store";
pub const RESERVE_BYTES: u64 = 1 << 30;
const CAPACITY_BYTES: u64 = 1 << 40;

/// What a machine stores besides its log and its engine. It survives crashes.
#[derive(Default)]
pub struct SimVolume {
    /// Keys are hashed to 64 blocks, and this has a bit for each corrupt one.
    corrupt_blocks: AtomicU64,
    used_bytes: AtomicU64,
    ballast_bytes: AtomicU64,
    files: Mutex<Files>,
}

#[derive(Default)]
struct Files {
    by_name: BTreeMap<String, String>,
    damage: Option<String>,
    has_begun_quarantine: bool,
}

impl SimVolume {
    /// Returns true from the injection of corruption until the store has been replaced.
    pub fn is_corrupt(&self) -> bool {
        self.corrupt_blocks.load(Ordering::Relaxed) != 0
    }

    pub fn has_quarantine(&self) -> bool {
        self.files.lock().by_name.contains_key(FORMER_NODE_FILE)
    }

    /// Returns the damage that the node has found although none was injected. A repair would hide
    /// the bug that caused it.
    pub fn unexpected_damage(&self) -> Option<String> {
        self.files.lock().damage.clone().filter(|_| !self.is_corrupt())
    }
}

impl SimCluster {
    /// Fills a node's disk until `bytes` are free, or empties it. The reserve is 1 GiB. With no
    /// free space at all, every write to the log fails.
    pub fn set_free_space(&self, node: usize, bytes: Option<u64>) {
        self.volumes[node]
            .used_bytes
            .store(bytes.map_or(0, |bytes| CAPACITY_BYTES - bytes), Ordering::Relaxed);
        let capacity_bytes = bytes.filter(|bytes| *bytes == 0);
        self.machines[node].env.disk.set_faults(DiskFaults { capacity_bytes, ..DiskFaults::default() });
    }

    /// Corrupts the blocks of a node's engine whose bits are set in `blocks`, and at least one.
    /// With `is_log_hit`, also crashes the node and corrupts its log, so that it cannot open.
    pub fn corrupt(&self, node: usize, blocks: u64, is_log_hit: bool) {
        self.volumes[node].corrupt_blocks.store(blocks.max(1), Ordering::Relaxed);
        if is_log_hit {
            self.crash(node);
            let env = &self.machines[node].env;
            let names = env.env().disk.list().expect("the incarnation is current");
            for name in names.iter().filter(|name| name.starts_with("log-")) {
                env.disk.flip_bit(name, blocks % 64, 0).expect("the file exists");
            }
        }
    }
}

impl Process {
    /// Changes the files, unless the machine has lost power during this poll.
    fn change_files(&self, change: impl FnOnce(&mut Files)) -> io::Result<()> {
        if self.space()?.available == 0 {
            return Err(io::Error::other(NO_SPACE));
        }
        if self.runtime.is_running() {
            change(&mut self.volume.files.lock());
        }
        Ok(())
    }
}

impl StoreVolume for Process {
    fn path(&self) -> &Path {
        Path::new(STORE_PATH)
    }

    fn read(&self, name: &str) -> io::Result<Option<String>> {
        Ok(self.volume.files.lock().by_name.get(name).cloned())
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        self.change_files(|files| drop(files.by_name.insert(name.into(), text.into())))
    }

    fn has_no_log(&self) -> Result<bool> {
        Ok(self.world().machines[self.node].env.env().disk.list().is_ok_and(|names| names.is_empty()))
    }

    fn predates_versions(&self) -> bool {
        false
    }

    fn open(&self, damage: DamageFlag) -> BoxFuture<'_, Result<StoreFiles>> {
        let (world, volume) = (self.world(), Arc::clone(&self.volume));
        let check = move |key: &[u8]| {
            let blocks = volume.corrupt_blocks.load(Ordering::Relaxed);
            let is_corrupt = blocks != 0 && blocks & (1_u64 << (hash_bytes(key) >> 58)) != 0;
            if is_corrupt { Err(report_corruption(&damage)) } else { Ok(()) }
        };
        let machine = &world.machines[self.node];
        let engine =
            TracedEngine::new(machine.engine.clone(), self.runtime.clone(), machine.env.trace.clone());
        let env = machine.env.env();
        let files = StoreFiles {
            engine: Arc::new(engine.with_read_check(check)),
            log: env.disk,
            temporary: env.temporary,
        };
        Box::pin(std::future::ready(Ok(files)))
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let available = CAPACITY_BYTES - self.volume.used_bytes.load(Ordering::Relaxed);
        Ok(DiskSpace { capacity: CAPACITY_BYTES, available, reserve: RESERVE_BYTES })
    }

    fn ballast_bytes(&self) -> u64 {
        self.volume.ballast_bytes.load(Ordering::Relaxed)
    }

    fn allocate_ballast(&self, bytes: u64) -> io::Result<()> {
        self.volume.ballast_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn verify_files(&self) -> cairn_kv::Result<()> {
        match self.world().state(self.node) {
            Some(state) if self.volume.is_corrupt() => Err(report_corruption(&state.repair.damage)),
            _ => Ok(()),
        }
    }

    /// The engine in memory compacts only on request.
    fn suspend_compactions(&self) -> cairn_kv::Result<()> {
        Ok(())
    }

    fn damage(&self) -> Option<String> {
        self.volume.files.lock().damage.clone()
    }

    fn mark_damaged(&self, reason: &str) -> io::Result<()> {
        self.change_files(|files| files.damage = Some(reason.into()))
    }

    /// A simulated store is tiny in comparison with the reserve.
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(1 << 20)
    }

    fn has_quarantine(&self) -> bool {
        self.volume.has_quarantine()
    }

    fn begin_quarantine(&self) -> io::Result<()> {
        self.change_files(|files| files.has_begun_quarantine = true)
    }

    fn finish_quarantine(&self) -> Result<()> {
        let mut files = self.volume.files.lock();
        if files.has_begun_quarantine {
            let former = files.by_name.remove(NODE_FILE).expect("only a member quarantines its store");
            *files = Files {
                by_name: BTreeMap::from([(FORMER_NODE_FILE.to_owned(), former)]),
                ..Files::default()
            };
            self.volume.corrupt_blocks.store(0, Ordering::Relaxed);
            self.world().erase(self.node);
        }
        Ok(())
    }
}

fn report_corruption(damage: &DamageFlag) -> cairn_kv::Error {
    damage.observe(cairn_kv::Error::Corruption(CORRUPT_BLOCK.into()))
}
