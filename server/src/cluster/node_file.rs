//! The `NODE` file in a store's directory. It records the node's token, cluster identity and peers
//! independently of the Raft log, and exists before the log does.
//!
//! The file is replaced atomically. The token and the identity are durable before they are revealed
//! to any other node. The peer list is only a hint that lets the node find the others after a
//! restart.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_kv::env::{NodeId, Rng};
use cairn_txn::cluster_version::VersionRange;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::message::Peer;
use super::version::StoredVersions;
use super::{format_cluster_id, random_id};
use crate::error::{Error, Result};
use crate::node::env::StoreVolume;
use crate::transport::NodeIdentity;

/// The file's path within its volume.
pub const NODE_FILE: &str = "NODE";

/// Newest supported format version. Format 2 keeps out binaries that ignore the cluster version.
const FORMAT: u32 = 2;

pub struct NodeFile {
    volume: Arc<dyn StoreVolume>,
    name: &'static str,
    contents: Mutex<NodeFileContents>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NodeFileContents {
    format: u32,
    /// Random token that identifies the directory, in hexadecimal.
    token: String,
    /// Cluster id, in hexadecimal.
    cluster: Option<String>,
    node: Option<NodeId>,
    /// True once a store has been created under this node id.
    #[serde(default)]
    founded: bool,
    #[serde(default = "StoredVersions::unrecorded")]
    cluster_version: StoredVersions,
    #[serde(default)]
    peers: Vec<Peer>,
}

impl NodeFile {
    /// Reads the file `name`. If it is missing, draws a token, and the first write creates it.
    pub fn load(volume: Arc<dyn StoreVolume>, name: &'static str, rng: &dyn Rng) -> Result<NodeFile> {
        let path = volume.path().join(name);
        let contents = match volume.read(name).map_err(|error| Error::cannot("read", &path, &error))? {
            Some(text) => parse(&text, &path)?,
            None => NodeFileContents {
                format: FORMAT,
                token: format_cluster_id(random_id(rng)),
                cluster: None,
                node: None,
                founded: false,
                cluster_version: StoredVersions::default(),
                peers: Vec::new(),
            },
        };
        Ok(NodeFile { volume, name, contents: Mutex::new(contents) })
    }

    /// Returns the random token that identifies the directory.
    pub fn token(&self) -> [u8; 16] {
        parse_id(&self.contents.lock().token).expect("checked when it was read")
    }

    /// Returns the cluster and node ids, or `None` if they are not assigned yet.
    pub fn identity(&self) -> Option<NodeIdentity> {
        let contents = self.contents.lock();
        let cluster =
            contents.cluster.as_deref().map(|text| parse_id(text).expect("checked when it was read"));
        Some(NodeIdentity { cluster: cluster?, node: contents.node? })
    }

    /// Returns true if a store has been created under this node id.
    pub fn has_created_store(&self) -> bool {
        self.contents.lock().founded
    }

    pub fn versions(&self) -> StoredVersions {
        self.contents.lock().cluster_version
    }

    /// Durably records the cluster version. Once the node has an identity, the numbers only rise.
    pub fn set_versions(&self, new: StoredVersions) -> Result<()> {
        self.update(|contents| {
            let old = if contents.node.is_some() { contents.cluster_version } else { new };
            contents.cluster_version = StoredVersions {
                active: old.active.max(new.active),
                accepted: old.accepted.max(new.accepted),
            };
        })
    }

    /// Fails unless a binary with the `supported` cluster versions may open the store. It changes
    /// nothing in the store.
    pub fn check_versions(&self, supported: VersionRange) -> Result<()> {
        let versions =
            if self.volume.predates_versions() { StoredVersions::unrecorded() } else { self.versions() };
        versions.check(supported).map_err(|error| {
            let directory = self.volume.path().display();
            Error::new(format!("the store in {directory} cannot be used: {}", error.message()))
        })
    }

    /// Returns the last saved peer list.
    pub fn peers(&self) -> Vec<Peer> {
        self.contents.lock().peers.clone()
    }

    /// Makes the token durable. Must be called before the token is sent to another node.
    pub fn persist_token(&self) -> Result<()> {
        self.write(&self.contents.lock())
    }

    /// Durably records the assigned cluster and node ids.
    pub fn set_identity(&self, identity: NodeIdentity) -> Result<()> {
        self.update(|contents| {
            (contents.cluster, contents.node) =
                (Some(format_cluster_id(identity.cluster)), Some(identity.node));
        })
    }

    /// Durably records that a store exists under this identity.
    pub fn mark_store_created(&self, identity: NodeIdentity) -> Result<()> {
        self.update(|contents| {
            (contents.cluster, contents.node) =
                (Some(format_cluster_id(identity.cluster)), Some(identity.node));
            contents.founded = true;
        })
    }

    /// Saves the peer list. A failure is harmless, because the other nodes also dial this one.
    pub fn set_peers(&self, peers: Vec<Peer>) {
        if let Err(error) = self.update(|contents| contents.peers = peers) {
            tracing::warn!(%error, "failed to save peer addresses");
        }
    }

    fn update(&self, change: impl FnOnce(&mut NodeFileContents)) -> Result<()> {
        let mut contents = self.contents.lock();
        let mut changed = NodeFileContents { format: FORMAT, ..contents.clone() };
        change(&mut changed);
        if changed != *contents {
            self.write(&changed)?;
            *contents = changed;
        }
        Ok(())
    }

    fn write(&self, contents: &NodeFileContents) -> Result<()> {
        let text = toml::to_string(contents).map_err(io::Error::other);
        let written = text.and_then(|text| self.volume.write(self.name, &text));
        written.map_err(|error| Error::cannot("write", &self.volume.path().join(self.name), &error))
    }
}

fn parse(text: &str, path: &Path) -> Result<NodeFileContents> {
    let damaged = || Error::new(format!("the file {} is damaged", path.display()));
    let contents: NodeFileContents = toml::from_str(text).map_err(|_| damaged())?;
    if contents.format > FORMAT {
        return Err(Error::new(format!(
            "the file {} has format {}, and this cairn knows formats up to {FORMAT}: use a newer cairn",
            path.display(),
            contents.format
        )));
    }
    let ids = std::iter::once(&contents.token).chain(&contents.cluster);
    if ids.map(|id| parse_id(id)).any(|id| id.is_none())
        || contents.cluster.is_some() != contents.node.is_some()
    {
        return Err(damaged());
    }
    Ok(contents)
}

fn parse_id(text: &str) -> Option<[u8; 16]> {
    let number = u128::from_str_radix(text, 16).ok()?;
    (text.len() == 32).then(|| number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_survive_reopening() {
        let root = tempfile::tempdir().unwrap();
        let file = NodeFile::open(root.path()).unwrap();
        assert!(!root.path().join("NODE").exists(), "the file is created lazily");
        assert_eq!(file.identity(), None);
        file.persist_token().unwrap();
        let token = file.token();
        let file = NodeFile::open(root.path()).unwrap();
        assert_eq!(file.token(), token);
        let identity = NodeIdentity { cluster: [7; 16], node: 3 };
        file.set_identity(identity).unwrap();
        let peer = Peer { node: 1, rpc_address: "a:1".into(), sql_address: "a:2".into(), ..Peer::default() };
        file.set_peers(vec![peer.clone()]);
        let file = NodeFile::open(root.path()).unwrap();
        assert_eq!((file.identity(), file.has_created_store()), (Some(identity), false));
        file.mark_store_created(identity).unwrap();
        let file = NodeFile::open(root.path()).unwrap();
        assert_eq!((file.token(), file.identity(), file.has_created_store()), (token, Some(identity), true));
        assert_eq!(file.peers(), [peer]);
    }

    #[test]
    fn rejects_corrupt_and_newer_files() {
        let root = tempfile::tempdir().unwrap();
        let token = "0".repeat(32);
        for (text, expected) in [
            ("form".to_owned(), "is damaged"),
            ("format = 1\ntoken = \"xyz\"\n".to_owned(), "is damaged"),
            (format!("format = 1\ntoken = \"{token}\"\nnode = 1\n"), "is damaged"),
            (format!("format = 3\ntoken = \"{token}\"\n"), "use a newer cairn"),
        ] {
            std::fs::write(root.path().join("NODE"), &text).unwrap();
            let error = NodeFile::open(root.path()).map(|_| ()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
