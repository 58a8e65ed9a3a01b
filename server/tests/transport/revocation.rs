//! Revocation of node certificates.

use std::fs;

use cairn_server::cluster::admin;
use cairn_server::tls::{NodeProtocol, Stream, revoke};

use super::*;

/// Returns the dialing and the accepting end of a connection, each unless that end refused it.
async fn connect(from: &Arc<Keyring>, to: &Arc<Keyring>) -> (Option<Stream>, Option<Stream>) {
    let [from, to] = [from, to].map(|keyring| NodeConnector(Some(Arc::clone(keyring))));
    let (listening, address) = listener().await;
    let accept = async {
        // A slow dial makes several attempts and abandons all but one.
        loop {
            let (socket, _) = listening.accept().await.unwrap();
            if socket.peek(&mut [0]).await.is_ok_and(|length| length > 0) {
                return to.accept(socket).await;
            }
        }
    };
    let (dialed, accepted) = tokio::join!(from.connect(&address, NodeProtocol::Admin), accept);
    (dialed.ok(), accepted.ok().map(|(stream, _)| stream))
}

#[tokio::test]
async fn a_revoked_node_is_disconnected_and_refused() {
    let root = tempfile::tempdir().unwrap();
    let (dir, leaked_dir) = (root.path().join("own"), root.path().join("leaked"));
    fs::create_dir(&leaked_dir).unwrap();
    for file in create::authority(&dir).unwrap() {
        fs::copy(&file, leaked_dir.join(file.file_name().unwrap())).unwrap();
    }
    let [own, leaked] = [&dir, &leaked_dir].map(|dir| {
        create::node(dir, &[]).unwrap();
        Arc::new(Keyring::load(dir).unwrap())
    });
    let (_dialer, incoming) = connect(&leaked, &own).await;
    let (outgoing, _acceptor) = connect(&own, &leaked).await;
    let (Some(mut sender), Some(mut receiver)) = connect(&own, &own).await else { panic!("refused") };

    let list = revoke(&dir, &leaked_dir.join("node.crt")).unwrap();
    own.reload();
    for mut stream in [incoming.unwrap(), outgoing.unwrap()] {
        let read = tokio::time::timeout(Duration::from_secs(60), stream.read_u8()).await;
        assert!(read.expect("the connection is closed").is_err());
    }
    sender.write_u8(7).await.unwrap();
    sender.flush().await.unwrap();
    assert_eq!(receiver.read_u8().await.unwrap(), 7);

    let (listening, address) = listener().await;
    let node = start_with(identity(1), listening, NodeConnector(Some(Arc::clone(&own))));
    let links = NodeConnector(Some(Arc::clone(&leaked)));
    // On a busy machine, an attempt can time out instead.
    let explained = async {
        while !admin::node_status(&links, &address)
            .await
            .is_err_and(|status| status.message().contains("revoked"))
        {
            sleep(50).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), explained).await.expect("the error mentions revocation");
    node.stop().await;

    fs::copy(&list, leaked_dir.join("ca.crl")).unwrap();
    assert!(Keyring::load(&leaked_dir).is_err_and(|error| error.to_string().contains("revoked")));

    // A list of another CA prevents a start, and does not replace the list of a running node.
    let foreign = root.path().join("foreign");
    create::authority(&foreign).unwrap();
    let [certificate, _] = create::client(&foreign, "ann").unwrap();
    assert!(revoke(&dir, &certificate).is_err());
    fs::copy(revoke(&foreign, &certificate).unwrap(), &list).unwrap();
    assert!(Keyring::load(&dir).is_err());
    own.reload();
    assert!(connect(&leaked, &own).await.1.is_none());
    assert!(connect(&own, &leaked).await.0.is_none());
}
