//! Sends [scan fragments](crate::fragment) to remote leaseholders.

use bytes::Bytes;
use cairn_kv::Timestamp;

use crate::gateway::moves::following_moves;
use crate::gateway::participant::TxnParts;
use crate::leaseholder::commands::fragment::{FragmentRunner, MAX_FRAGMENT_BYTES, ScanFragmentResponse};
use crate::{Db, Scan, Txn, TxnError};

impl Db {
    /// Lets this node run fragments. Until then, its leaseholders decline them.
    pub fn set_fragment_runner(&self, runner: FragmentRunner) {
        self.node_state.fragment_runner.get_or_init(|| runner);
    }
}

impl Txn {
    /// Returns whether [`Txn::scan_fragment`] may apply to some part of `[start, end)`.
    pub fn may_send_fragments(&self, start: &[u8], end: &[u8]) -> bool {
        (self.db.is_multi_shard() || self.participants[self.last_used()].participant.is_remote())
            && !self.statement.validates_scans
            && !self.statement.reads_speculatively
            && !self.is_skip_locked_scan()
            && self.read_lease_for(start).is_none()
            && self.db.store().ranges().covering(start, end).is_none()
    }

    /// Runs `fragment` over a prefix of the forward `scan`, at its leaseholder.
    ///
    /// Returns `None` if the caller must read the next rows with [`Txn::scan`]: this node has a
    /// replica of them or has already fetched them, or the transaction may have written some.
    pub async fn scan_fragment(
        &mut self,
        scan: &Scan,
        fragment: &Bytes,
    ) -> Result<Option<ScanFragmentResponse>, TxnError> {
        following_moves!(self, self.scan_fragment_once(scan, fragment).await)
    }

    async fn scan_fragment_once(
        &mut self,
        scan: &Scan,
        fragment: &Bytes,
    ) -> Result<Option<ScanFragmentResponse>, TxnError> {
        assert!(!scan.reverse && fragment.len() <= MAX_FRAGMENT_BYTES);
        self.check_running()?;
        if !scan.end.is_empty() && scan.start >= scan.end || self.read_lease_for(&scan.start).is_some() {
            return Ok(None);
        }
        let (handle, part) = self.route_scan(scan)?;
        let part = part.unwrap_or_else(|| scan.clone());
        if !self.may_send_fragments(&part.start, &part.end)
            || self.buffer.range(&part.start, &part.end, self.statement.read_seq).next().is_some()
        {
            return Ok(None);
        }
        let at = self.read_ts_for(handle, &part.start, Some(&part.end)).await?;
        let TxnParts { participant, ctx, .. } = self.parts(handle);
        let Some(remote) = participant.as_remote() else { return Ok(None) };
        let Some(mut response) = remote.scan_fragment(&ctx, &part, at, fragment).await? else {
            return Ok(None);
        };
        if at.is_zero() {
            self.adopt_snapshot(handle, Timestamp(response.read_ts))?;
        }
        if response.resume.is_none() && part != *scan {
            // Continue at the shard boundary.
            response.resume = Some(part.end);
        }
        self.statement.has_read = true;
        if self.tracks_reads() && response.resume.as_ref() != Some(&scan.start) {
            let end = response.resume.as_ref().unwrap_or(&scan.end);
            self.participants[handle].reads.add_span(&scan.start, end);
        }
        Ok(Some(response))
    }
}
