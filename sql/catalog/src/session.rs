//! Typed access to the session services that expressions cannot name.

use std::sync::Arc;

use cairn_sql_expr::SessionView;
use cairn_txn::TxnOptions;

use crate::system::CatalogSource;

/// The services that a session supplies through [`SessionView::provide`].
pub trait CatalogSession {
    /// Returns the catalog as the statement sees it.
    fn catalog(&self) -> Option<Arc<dyn CatalogSource>>;
    /// Returns the options for an auxiliary transaction that the session waits for. It shares the
    /// session's identity in lock waits, and is canceled with it.
    fn aux_txn_options(&self) -> TxnOptions;
}

impl CatalogSession for dyn SessionView {
    fn catalog(&self) -> Option<Arc<dyn CatalogSource>> {
        self.service()
    }

    fn aux_txn_options(&self) -> TxnOptions {
        self.service().unwrap_or_default()
    }
}
