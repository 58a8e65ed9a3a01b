//! The leaseholder's part of the [change feed](crate::change_feed).

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::changes::{Change, ChangeBuffer, ChangeQuery, read_page};
use cairn_kv::{Timestamp, env, mvcc};

use crate::leaseholder::closed_timestamp::stop_commits_until;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::proto::{ReadChangesRequest, ReadChangesResponse};
use crate::rpc::convert::malformed;
use crate::state::forwarding::forwarded_key;
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// Closes the end of the request's interval, and reads one page. The forwarding entries of a
    /// key, which the caller must have locked, are followed by its first deletion.
    pub(crate) async fn read_changes(
        &self,
        request: ReadChangesRequest,
    ) -> Result<ReadChangesResponse, TxnError> {
        let ReadChangesRequest { start, end, after, upto, resume_ts, selects_logs, selects_spans } = request;
        let [after, upto, resume_ts] = [after, upto, resume_ts].map(Timestamp);
        // The clock must be above a closed timestamp, or the next commit would fall below it.
        if after.is_zero() || upto > self.get_timestamp().await? {
            return Err(malformed());
        }
        self.check_span(&start, &end)?;
        let query = ChangeQuery { start, end, after, upto, resume_ts, selects_logs, selects_spans };
        let page = if let Some(key) = forwarded_key(&query.start, &query.end).filter(|_| !selects_spans) {
            // A statement is waiting, and a few seeks answer it. Other keys do not matter.
            // The reader may have locked the row while its version was only in a committed set.
            let (interval, own) = ((upto, Timestamp::ZERO), OwnWrites::default());
            for (start, end) in [(&query.start[..], &query.end[..]), (key, &next_key(key)[..])] {
                while let Err(blocker) = self.admit_span(start, end, interval, own) {
                    self.wait_for(blocker, upto, &CancelToken::default()).await?;
                }
            }
            let mut page = read_page(self.engine(), &ChangeBuffer::default(), &query)?;
            if let Some(ts) = self.first_deletion(key, after, upto)? {
                Change { key, ts, value: None }.encode(&mut page.changes);
            }
            page
        } else {
            stop_commits_until(self, upto).await?;
            let store = Arc::clone(&self.store);
            let read = move || read_page(&**store.engine(), store.change_buffer(), &query);
            env::blocking(&*self.store.env().runtime, "change feed", read).await?
        };
        if !selects_spans {
            self.check_not_collected(after)?;
        }
        cairn_kv::safeguard!(s17_read_changes, self.confirm_read(upto, &CancelToken::default()).await)?;
        let (resume_key, resume_ts) = page.resume.unzip();
        Ok(ReadChangesResponse {
            changes: page.changes.into(),
            resume_key,
            resume_ts: resume_ts.unwrap_or_default().0,
        })
    }

    /// Returns the first timestamp in `(after, upto]` at which `key` has no value.
    fn first_deletion(
        &self,
        key: &[u8],
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<Option<Timestamp>, TxnError> {
        // A row that one transaction has moved here and deleted leaves no version.
        if !mvcc::get(self.engine(), key, after.next(), &mut Vec::new())?.exists {
            return Ok(Some(after.next()));
        }
        let (start, end) = (Bytes::copy_from_slice(key), Bytes::from(next_key(key)));
        let (mut query, mut first) =
            (ChangeQuery { start, end, after, upto, ..ChangeQuery::default() }, None);
        loop {
            let page = read_page(self.engine(), &ChangeBuffer::default(), &query)?;
            let mut newest_first = &page.changes[..];
            while let Some(change) = Change::take(&mut newest_first)? {
                if change.value.is_none() {
                    first = Some(change.ts);
                }
            }
            let Some(resume) = page.resume else { return Ok(first) };
            (query.start, query.resume_ts) = resume;
        }
    }
}
