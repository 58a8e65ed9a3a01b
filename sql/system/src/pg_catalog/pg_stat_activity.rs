//! `pg_stat_activity`: the node's sessions.

use super::pg_locks;
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_stat_activity" 12222 { "datid" Oid, "datname" Name, "pid" Int4, "leader_pid" Int4, "usesysid" Oid, "usename" Name, "application_name" Text, "client_addr" Inet, "client_hostname" Text, "client_port" Int4, "backend_start" TimestampTz, "xact_start" TimestampTz, "query_start" TimestampTz, "state_change" TimestampTz, "wait_event_type" Text, "wait_event" Text, "state" Text, "backend_xid" Xid, "backend_xmin" Xid, "query_id" Int8, "query" Text, "backend_type" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let sessions = source.sessions();
    let locks = source.locks();
    sessions
        .iter()
        .map(|s| {
            let role = roles.find(&s.user);
            let if_visible = |value: Datum| if s.is_hidden { Datum::Null } else { value };
            let time = |micros: Option<i64>| if_visible(micros.map_or(Datum::Null, Datum::Timestamp));
            let awaited = locks.iter().find(|lock| !lock.granted && lock.requester.session == s.pid as u64);
            let (kind, event) =
                match awaited.map(|lock| ("Lock", pg_locks::lock_type(source, lock))).or(s.wait_event) {
                    Some((kind, event)) => (text(kind), text(event)),
                    None if s.state != "active" => (text("Client"), text("ClientRead")),
                    None => (Datum::Null, Datum::Null),
                };
            let client = s.connection.as_ref().map(|connection| connection.client);
            let (address, port) = client.map_or((Datum::Null, Datum::Null), |(address, port)| {
                (Datum::Inet(address), int4(port.into()))
            });
            let backend_type = match s.is_replication {
                true => "walsender",
                false if s.leader.is_some() => "parallel worker",
                false if s.user.is_empty() => "autovacuum worker",
                false => "client backend",
            };
            let if_connected = |value: Datum| if s.database.is_empty() { Datum::Null } else { value };
            let leader = s.leader.filter(|pid| *pid != 0).map_or(Datum::Null, |pid| int4(pid as i32));
            VIEW.row(&[
                ("datid", if_connected(oid(crate::database_oid(source, &s.database)))),
                ("datname", if_connected(name(&s.database))),
                ("pid", int4(s.pid)),
                ("leader_pid", if_visible(leader)),
                ("usesysid", role.map_or(Datum::Null, |r| oid(r.id))),
                ("usename", if s.user.is_empty() { Datum::Null } else { name(&s.user) }),
                ("application_name", text(&s.application)),
                ("client_addr", if_visible(address)),
                ("client_port", if_visible(port)),
                ("backend_start", time(Some(s.backend_start))),
                ("xact_start", time(s.xact_start)),
                ("query_start", time(s.query_start)),
                ("state_change", time(s.state_change)),
                ("wait_event_type", if_visible(kind)),
                ("wait_event", if_visible(event)),
                ("state", if_visible(text(s.state))),
                ("query", text(if s.is_hidden { "<insufficient privilege>" } else { &s.query })),
                ("backend_type", if_visible(text(backend_type))),
            ])
        })
        .collect()
}
