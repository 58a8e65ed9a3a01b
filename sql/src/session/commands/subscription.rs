//! CREATE, ALTER and DROP SUBSCRIPTION.
//!
//! The requests to the publisher come first, and the local change follows as an ordinary schema
//! change. A retry of that change then does not repeat the requests, and the session holds no lock
//! while it waits for a publisher, which may be this cluster.

use cairn_kv::boxed;
use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_parser::ast::{SubscriptionAction, SubscriptionStatement};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::Oid;

use super::ddl::run_ddl;
use crate::replication::subscriber::change::SubscriptionChange;
use crate::replication::subscriber::publisher::Publisher;
use crate::replication::subscriber::{find_table, store};
use crate::session::run::read_only_error;
use crate::session::{ResultSink, Session, Severity};
use crate::{Result, SqlError, SqlState};

#[boxed]
pub(super) async fn execute(
    session: &mut Session,
    statement: &SubscriptionStatement,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let Some(change) = check(session, statement, sink)? else { return Ok(statement.tag().into()) };
    let utility = |tables| Utility::Subscription { statement: Box::new(statement.clone()), tables };
    let (desc, node) = (&change.desc, session.node.clone());
    let slot = desc.slot.as_deref();
    if let Some(slot) = slot.filter(|_| matches!(statement.action, SubscriptionAction::Drop { .. })) {
        check_standalone(session, statement.tag())?;
        let mut publisher = Publisher::connect(&node, desc, &session.cancel).await.map_err(|error| {
            error.hint(
                "Use ALTER SUBSCRIPTION ... DISABLE to disable the subscription, and then use ALTER \
                 SUBSCRIPTION ... SET (slot_name = NONE) to disassociate it from the slot.",
            )
        })?;
        // The publisher waits until the worker has released the slot.
        store::disable(&node, desc).await?;
        match publisher.drop_slot(slot).await {
            Ok(()) => notify(session, format!("dropped replication slot \"{slot}\" on publisher"), sink),
            // An earlier attempt may have been interrupted after this step.
            Err(error) if error.state() == SqlState::UNDEFINED_OBJECT => {
                session.send_notice(Severity::Warning, &error, sink);
            }
            Err(error) => return Err(error),
        }
    }
    let is_create = matches!(statement.action, SubscriptionAction::Create { .. });
    if !change.refreshes {
        if is_create {
            let message = "tables were not subscribed, you will have to run ALTER SUBSCRIPTION ... REFRESH \
                           PUBLICATION to subscribe the tables";
            session.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
        }
        return run_ddl(session, &utility(None), sink).await;
    }
    if change.creates_slot {
        check_standalone(session, "CREATE SUBSCRIPTION ... WITH (create_slot = true)")?;
    }
    let mut publisher = Publisher::connect(&node, desc, &session.cancel).await?;
    let tables = resolve_tables(session, &mut publisher, sink).await?;
    let Some(slot) = slot.filter(|_| change.creates_slot) else {
        return run_ddl(session, &utility(Some(tables)), sink).await;
    };
    publisher.create_slot(slot).await?;
    let outcome = match run_ddl(session, &utility(Some(tables)), sink).await {
        Ok(tag) => Box::pin(session.commit()).await.map(|()| tag),
        Err(error) => Err(error),
    };
    match &outcome {
        Ok(_) => notify(session, format!("created replication slot \"{slot}\" on publisher"), sink),
        Err(error)
            if error.state() != SqlState::COMPLETION_UNKNOWN && publisher.undo_create_slot(slot).await => {}
        Err(_) => {
            let message = format!("replication slot \"{slot}\" remains on the publisher");
            let warning =
                SqlError::new(SqlState::WARNING, message).hint("Drop it if the subscription does not exist.");
            session.send_notice(Severity::Warning, &warning, sink);
        }
    }
    outcome
}

/// Checks the statement and the privileges. Returns `None` if IF EXISTS applies.
fn check(
    session: &mut Session,
    statement: &SubscriptionStatement,
    sink: &mut dyn ResultSink,
) -> Result<Option<SubscriptionChange>> {
    session.ensure_transaction();
    if session.txn.as_ref().is_some_and(|txn| txn.options.read_only) {
        return Err(read_only_error(statement.tag()));
    }
    let (catalog, name) = (session.current_catalog(), &statement.name);
    let all = catalog.get(session.database.id).map_or(&[][..], Descriptor::subscriptions);
    let exists = all.iter().any(|desc| desc.name == *name);
    let is_superuser = session.derived().view.acting.current.is_superuser;
    match statement.action {
        SubscriptionAction::Drop { if_exists: true } if !exists => {
            notify(session, format!("subscription \"{name}\" does not exist, skipping"), sink);
            return Ok(None);
        }
        SubscriptionAction::Create { .. } if !is_superuser => {
            return Err(permission_denied("must be superuser to create subscriptions")
                .detail("Membership in \"pg_create_subscription\" is not sufficient."));
        }
        SubscriptionAction::Create { .. } => {}
        _ if exists && !is_superuser => {
            return Err(permission_denied(format!("must be owner of subscription {name}")));
        }
        _ => {}
    }
    SubscriptionChange::new(&session.node, statement, all).map(Some)
}

/// Fails if a transaction surrounds a statement whose effect on the publisher cannot be undone.
fn check_standalone(session: &mut Session, what: &str) -> Result<()> {
    if session.routines.is_nested() {
        let message = format!("{what} cannot be executed from a function");
        return Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message));
    }
    session.check_not_in_block(what)
}

/// Returns the local tables with the names of the published ones.
async fn resolve_tables(
    session: &mut Session,
    publisher: &mut Publisher,
    sink: &mut dyn ResultSink,
) -> Result<Vec<Oid>> {
    for name in publisher.missing_publications().await? {
        let message = format!("publication \"{name}\" does not exist on the publisher");
        session.send_notice(Severity::Warning, &SqlError::new(SqlState::UNDEFINED_OBJECT, message), sink);
    }
    let (published, catalog) = (publisher.tables().await?, session.current_catalog());
    published.keys().map(|(schema, name)| Ok(find_table(&catalog, schema, name)?.id)).collect()
}

fn notify(session: &Session, message: String, sink: &mut dyn ResultSink) {
    session.send_notice(Severity::Notice, &SqlError::new(SqlState::SUCCESS, message), sink);
}
