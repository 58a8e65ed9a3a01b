//! Values of sequences that a node has at hand.

use crate::nodes::{Client, with_node};

#[test]
fn a_statement_that_outlasts_alter_sequence_draws_no_value_twice() {
    with_node(1, |_, node| async move {
        let (mut slow, mut changer) = (Client::new(&node, 1), Client::new(&node, 2));
        changer.sql("CREATE SEQUENCE s").await;
        assert_eq!(changer.sql("SELECT nextval('s')").await, ["1"]);
        let changes = async {
            changer.sql("SELECT pg_sleep(0.3)").await;
            changer.sql("ALTER SEQUENCE s MAXVALUE 1000000").await;
            changer.sql("SELECT nextval('s')").await
        };
        let (late, early) = futures_util::join!(slow.sql("SELECT nextval('s') FROM pg_sleep(1)"), changes);
        assert_eq!(early, ["2"]);
        assert_eq!(late, ["3"]);
    });
}
