//! Typed access to the session services that expressions cannot name.

use std::sync::Arc;

use cairn_txn::TxnOptions;

use super::system::CatalogSource;
use crate::expr::SessionView;

/// The services that a session supplies through [`SessionView::provide`].
pub trait CatalogSession {
    /// The catalog as the statement sees it.
    fn catalog(&self) -> Option<Arc<dyn CatalogSource>>;
    /// Options of transactions of its own that the session waits for: they take part in its waiting, and end with it.
    fn beside(&self) -> TxnOptions;
}

impl CatalogSession for dyn SessionView {
    fn catalog(&self) -> Option<Arc<dyn CatalogSource>> {
        self.service()
    }

    fn beside(&self) -> TxnOptions {
        self.service().unwrap_or_default()
    }
}
