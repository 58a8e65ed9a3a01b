//! The leaseholder's part of the [change feed](crate::change_feed).

use std::sync::Arc;

use cairn_kv::changes::{ChangeBuffer, ChangeQuery, read_page};
use cairn_kv::{Timestamp, env};

use crate::leaseholder::closed_timestamp::stop_commits_until;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::proto::{ReadChangesRequest, ReadChangesResponse};
use crate::rpc::convert::malformed;
use crate::state::forwarding::is_forwarding_span;
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// Closes the end of the request's interval, and reads one page.
    pub(crate) async fn read_changes(
        &self,
        request: ReadChangesRequest,
    ) -> Result<ReadChangesResponse, TxnError> {
        let ReadChangesRequest { start, end, after, upto, resume_ts, selects_logs } = request;
        let [after, upto, resume_ts] = [after, upto, resume_ts].map(Timestamp);
        // The clock must be above a closed timestamp, or the next commit would fall below it.
        if after.is_zero() || upto > self.get_timestamp().await? {
            return Err(malformed());
        }
        self.check_span(&start, &end)?;
        let query = ChangeQuery { start, end, after, upto, resume_ts, selects_logs };
        let page = if is_forwarding_span(&query.start, &query.end) {
            // A statement is waiting, and one seek answers it. Commits of other keys do not matter.
            let interval = (upto, Timestamp::ZERO);
            while let Err(blocker) = self.admit_span(&query.start, &query.end, interval, OwnWrites::default())
            {
                self.wait_for(blocker, upto, &CancelToken::default()).await?;
            }
            read_page(self.engine(), &ChangeBuffer::default(), &query)?
        } else {
            stop_commits_until(self, upto).await?;
            let store = Arc::clone(&self.store);
            let read = move || read_page(&**store.engine(), store.change_buffer(), &query);
            env::blocking(&*self.store.env().runtime, "change feed", read).await?
        };
        self.check_not_collected(after)?;
        self.confirm_read(upto, &CancelToken::default()).await?;
        let (resume_key, resume_ts) = page.resume.unzip();
        Ok(ReadChangesResponse {
            changes: page.changes.into(),
            resume_key,
            resume_ts: resume_ts.unwrap_or_default().0,
        })
    }
}
