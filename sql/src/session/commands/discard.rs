//! DISCARD, which resets parts of the session to their initial state.

use std::sync::Arc;

use cairn_sql_parser::ast::DiscardTarget;

use super::context::CommandContext;
use super::set::{change_setting, reset_all};
use crate::Result;
use crate::session::Session;
use crate::session::node::listeners::ListenAction;

/// Executes DISCARD.
pub(super) async fn discard(session: &mut Session, target: DiscardTarget) -> Result<String> {
    Ok(match target {
        DiscardTarget::All => {
            session.check_not_in_block("DISCARD ALL")?;
            session.portals.clear();
            session.cursors.clear();
            session.statements.clear();
            change_setting(&mut CommandContext::new(session), "session_authorization", None, false).await?;
            reset_all(&mut CommandContext::new(session));
            session.advisory.lock().await.unlock_all();
            session.release_xact_advisory(0).await;
            *session.effects.lock() = Default::default();
            session.discard_temporary().await?;
            if session.notifications.listener().is_listening() {
                session.notify_queue().listen(ListenAction::UnlistenAll)?;
            }
            "DISCARD ALL".into()
        }
        DiscardTarget::Plans => "DISCARD PLANS".into(),
        DiscardTarget::Sequences => {
            let mut effects = session.effects.lock();
            let numbers = effects.counters_mut();
            (numbers.currval, numbers.last) = (Arc::default(), None);
            effects.sequences.discard_cached();
            "DISCARD SEQUENCES".into()
        }
        DiscardTarget::Temp => {
            session.discard_temporary().await?;
            "DISCARD TEMP".into()
        }
    })
}
