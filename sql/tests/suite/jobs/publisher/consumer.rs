//! A consumer of a replication stream, which checks the protocol and shows changes as text.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql::Result;
use cairn_sql::replication::pgoutput::{Field, Frame, Lsn, Message, OldTuple};
use cairn_sql::session::{ClientInfo, Session, SqlNode};

use crate::nodes::Client;
use crate::sink::TextSink;

pub struct Consumer {
    pub client: Client,
    /// The end of the last complete transaction, or a later keepalive.
    pub position: Lsn,
    /// The positions of all changes.
    pub change_positions: Vec<Lsn>,
    names: BTreeMap<u32, String>,
    open: Option<(Lsn, Vec<String>)>,
}

/// Opens a replication connection.
pub fn connect(node: &Arc<SqlNode>, user: &str) -> Result<Client> {
    let id = node.sessions().keys().last().map_or(node.db().node() as u32 * 1000, |last| *last) + 100;
    let (user, database) = (user.into(), "postgres".into());
    Session::new(node, id, ClientInfo { user, database, is_replication: true, ..ClientInfo::default() })
        .map(Client)
}

impl Consumer {
    /// Streams from the slot `s`.
    pub async fn start(node: &Arc<SqlNode>, publications: &str, position: Lsn) -> Result<Consumer> {
        let mut client = connect(node, "postgres")?;
        client.sql("SET logical_decoding_work_mem = '64kB'").await;
        let options = format!("proto_version '1', publication_names '{publications}', messages 'true'");
        if let Err(error) =
            client.run(&format!("START_REPLICATION SLOT s LOGICAL {position} ({options})")).await
        {
            client.0.close().await;
            return Err(error);
        }
        Ok(Consumer { client, position, change_positions: Vec::new(), names: BTreeMap::new(), open: None })
    }

    /// Runs one step of the stream, and returns the changes of each completed transaction.
    pub async fn poll(&mut self) -> Result<Vec<Vec<String>>> {
        let (mut sink, mut transactions) = (TextSink::default(), Vec::new());
        self.client.0.stream_changes(&mut sink).await?;
        while !sink.partial_copy_data.is_empty() {
            self.client.0.stream_changes(&mut sink).await?;
        }
        for data in sink.copy_data {
            match Frame::decode(data.into())? {
                Frame::XLogData { start, data, .. } => {
                    transactions.extend(self.handle(start, Message::decode(data)?))
                }
                Frame::Keepalive { end, .. } => {
                    assert!(
                        end >= self.position && self.open.as_ref().is_none_or(|(commit, _)| end < *commit)
                    );
                    self.position = end;
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        Ok(transactions)
    }

    /// Returns the transactions up to now, separated by slashes.
    pub async fn catch_up(&mut self, admin: &mut Client) -> String {
        let end: Lsn = admin.sql("SELECT pg_current_wal_lsn()").await[0].parse().unwrap();
        let mut transactions = Vec::new();
        while self.position < end {
            transactions.extend(self.poll().await.unwrap().iter().map(|changes| changes.join("; ")));
        }
        transactions.join(" / ")
    }

    pub async fn confirm(&mut self, lsn: Lsn) {
        let mut data = Vec::new();
        Frame::StatusUpdate { written: lsn, flushed: lsn, applied: lsn, time: 1, reply_requested: false }
            .encode(&mut data);
        self.client.0.copy_data(&data).await.unwrap();
    }

    fn handle(&mut self, lsn: Lsn, message: Message) -> Option<Vec<String>> {
        let old = |(OldTuple::Key(tuple) | OldTuple::Full(tuple)): OldTuple| show(&tuple);
        let change = match message {
            Message::Begin { commit_lsn, .. } => {
                assert!(commit_lsn.0 > self.position.0 + 1);
                assert_eq!(self.open.replace((commit_lsn, Vec::new())), None);
                return None;
            }
            Message::Commit { commit_lsn, end_lsn, .. } => {
                let (announced, changes) = self.open.take().unwrap();
                assert_eq!((announced, lsn), (commit_lsn, end_lsn));
                self.position = end_lsn;
                return Some(changes);
            }
            Message::Relation(relation) => {
                self.names.insert(relation.oid, relation.name);
                return None;
            }
            Message::Logical { transactional, lsn: own, prefix, content } => {
                assert_eq!((own, transactional), (lsn, self.open.is_some()));
                let change = format!("message {prefix} {}", content.escape_ascii());
                if !transactional {
                    return Some(vec![change]);
                }
                change
            }
            Message::Type { name, .. } => format!("type {name}"),
            Message::Insert { relation, new } => format!("insert {} {}", self.names[&relation], show(&new)),
            Message::Delete { relation, old: row } => {
                format!("delete {} {}", self.names[&relation], old(row))
            }
            Message::Update { relation, old: row, new } => {
                let before = row.map_or(String::new(), |row| old(row) + " to ");
                format!("update {} {before}{}", self.names[&relation], show(&new))
            }
            Message::Truncate { relations, .. } => {
                format!(
                    "truncate {}",
                    Vec::from_iter(relations.iter().map(|oid| &*self.names[oid])).join(",")
                )
            }
            other => panic!("unexpected {other:?}"),
        };
        let (commit, changes) = self.open.as_mut().unwrap();
        assert!(lsn.0 + 1 < commit.0);
        changes.push(change);
        self.change_positions.push(lsn);
        None
    }
}

fn show(tuple: &[Field]) -> String {
    let fields = tuple.iter().map(|field| match field {
        Field::Text(text) => str::from_utf8(text).unwrap(),
        Field::Null => "NULL",
        other => panic!("unexpected {other:?}"),
    });
    Vec::from_iter(fields).join("|")
}
