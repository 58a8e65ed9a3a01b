//! Batches of point reads and of short scans must behave like the single reads that they replace.

use cairn_txn::Read;

use super::*;

fn key(number: usize) -> String {
    format!("k{number:03}")
}

fn span((start, end): (usize, usize)) -> (Scan, u32) {
    (Scan { start: bytes(&key(start)), end: bytes(&key(end)), reverse: false }, 64)
}

async fn set_range(txn: &mut Txn, numbers: impl Iterator<Item = usize>, value: &str) {
    for number in numbers {
        put(txn, &key(number), value).await;
    }
}

async fn get_many(txn: &mut Txn, numbers: &[usize], limit: usize) -> Vec<Option<String>> {
    let keys: Vec<Bytes> = numbers.iter().map(|number| bytes(&key(*number))).collect();
    let mut values = Vec::new();
    let mut row = |position: usize, value: Option<&[u8]>| {
        assert_eq!(position, values.len());
        values.push(value.map(|value| value.escape_ascii().to_string()));
        values.len() < limit
    };
    assert_eq!(txn.get_many(&keys, Read::PLAIN, &mut row).await.expect("get"), limit.min(keys.len()));
    values
}

/// Formats the rows of each span as [`scan`] does. Also counts the spans that needed no such scan.
async fn scan_many(txn: &mut Txn, spans: &[(usize, usize)]) -> (Vec<String>, usize) {
    let bounds: Vec<_> = spans.iter().copied().map(span).collect();
    let prefixes = txn.read_spans(&bounds, Read::PLAIN).await.expect("scan");
    let (mut texts, mut complete) = (Vec::new(), 0);
    for (((Scan { start, .. }, _), (_, end)), prefix) in bounds.into_iter().zip(spans).zip(prefixes) {
        let (mut text, mut rest) = (String::new(), Some(start));
        if let Some(mut prefix) = prefix {
            let mut row = |key: &[u8], value: &[u8]| {
                text.push_str(&format!("{}={} ", key.escape_ascii(), value.escape_ascii()));
                false
            };
            while !prefix.drain(&mut row) {}
            rest = prefix.resume;
        }
        match rest {
            Some(rest) => {
                text += &scan(txn, str::from_utf8(&rest).expect("text"), &key(*end), false, 9).await
            }
            None => complete += 1,
        }
        texts.push(text);
    }
    (texts, complete)
}

#[test]
fn batches_see_what_single_reads_see() {
    // With a small buffer, the writes are intents.
    for config in [DbConfig::default(), small_buffer_config()] {
        let world = World::new(3);
        let db = world.open(config);
        world.executor.run(async move {
            let mut loader = begin(&db);
            set_range(&mut loader, (0..400).filter(|number| number % 5 != 0), "old").await;
            loader.commit().await.expect("commit");
            let mut reader = db.begin(options(Isolation::RepeatableRead, 1));
            get(&mut reader, "a").await;
            let mut later = begin(&db);
            set_range(&mut later, (0..100).step_by(3), "too new").await;
            later.delete(bytes(&key(101))).await.expect("delete");
            later.commit().await.expect("commit");
            set_range(&mut reader, 150..170, "own").await;
            reader.delete(bytes(&key(171))).await.expect("delete");
            reader.writes.advance_command();

            let numbers: Vec<usize> = (0..420).chain((0..420).map(|number| number * 37 % 420)).collect();
            let values = get_many(&mut reader, &numbers, usize::MAX).await;
            for (number, value) in numbers.iter().zip(&values) {
                assert_eq!(*value, get(&mut reader, &key(*number)).await, "{number}");
            }
            assert_eq!(get_many(&mut reader, &numbers, 11).await, values[..11]);

            let spans = [
                (30, 33),
                (3, 6),
                (0, 3),
                (4, 9),
                (3, 6),
                (5, 5),
                (99, 103),
                (168, 175),
                (200, 390),
                (500, 501),
            ];
            let (texts, _) = scan_many(&mut reader, &spans).await;
            for ((start, end), text) in spans.iter().zip(texts) {
                assert_eq!(text, scan(&mut reader, &key(*start), &key(*end), false, 100).await);
            }
        });
    }
}

#[test]
fn batches_record_their_reads_and_no_others() {
    for (is_scan, written, conflicts) in
        [(false, 4, true), (false, 6, false), (true, 21, true), (true, 15, false)]
    {
        let world = World::new(4);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            let mut reader = db.begin(options(Isolation::Serializable, 1));
            if is_scan {
                let (_, complete) = scan_many(&mut reader, &[(20, 25), (0, 5), (5, 10)]).await;
                assert_eq!(complete, 3);
            } else {
                get_many(&mut reader, &[1, 2, 3, 4, 5, 6, 7], 5).await;
            }
            // Each transaction reads what the other writes.
            let mut writer = db.begin(options(Isolation::Serializable, 2));
            get(&mut writer, "other").await;
            put(&mut writer, &key(written), "new").await;
            writer.commit().await.expect("commit");
            let outcome = async {
                reader.put(bytes("other"), bytes("new")).await?;
                reader.commit().await
            };
            assert_eq!(outcome.await.is_err(), conflicts, "{written}");
        });
    }
}

#[test]
fn rows_read_ahead_yield_to_own_writes_and_newer_snapshots() {
    for config in [DbConfig::default(), small_buffer_config()] {
        let world = World::new(5);
        let db = world.open(config);
        world.executor.run(async move {
            let mut loader = begin(&db);
            set_range(&mut loader, 0..200, "old").await;
            loader.commit().await.expect("commit");
            let mut reader = db.begin(options(Isolation::ReadCommitted, 1));
            reader.begin_statement().await.expect("begin");
            get(&mut reader, "a").await;
            let spans = [(0, 2), (10, 12), (20, 40), (50, 52), (60, 190)];
            let bounds = spans.map(span);
            let rows = |range: std::ops::Range<usize>, value: &str| -> String {
                range.map(|number| format!("{}={value} ", key(number))).collect()
            };
            reader.prefetch_spans(&bounds, u32::MAX, Read::PLAIN).await.expect("scan");
            set_range(&mut reader, 20..40, "own").await;
            reader.writes.advance_command();
            assert_eq!(scan(&mut reader, &key(20), &key(40), false, 99).await, rows(20..40, "own"));
            assert_eq!(scan(&mut reader, &key(0), &key(1), false, 99).await, rows(0..1, "old"));
            assert_eq!(scan(&mut reader, &key(10), &key(12), false, 1).await, rows(10..12, "old"));
            assert_eq!(scan(&mut reader, &key(60), &key(190), false, 999).await, rows(60..190, "old"));
            let mut later = begin(&db);
            set_range(&mut later, 50..52, "new").await;
            later.commit().await.expect("commit");
            reader.begin_substatement();
            assert_eq!(scan(&mut reader, &key(50), &key(52), false, 99).await, rows(50..52, "new"));
        });
    }
}

#[test]
fn rows_read_ahead_are_recorded_only_when_they_are_used() {
    for (written, conflicts) in [(3, true), (21, false)] {
        let world = World::new(6);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            let mut reader = db.begin(options(Isolation::Serializable, 1));
            get(&mut reader, "a").await;
            let bounds = [(0, 5), (20, 25)].map(span);
            reader.prefetch_spans(&bounds, u32::MAX, Read::PLAIN).await.expect("scan");
            scan(&mut reader, &key(0), &key(5), false, 9).await;
            let mut writer = db.begin(options(Isolation::Serializable, 2));
            get(&mut writer, "other").await;
            put(&mut writer, &key(written), "new").await;
            writer.commit().await.expect("commit");
            let outcome = async {
                reader.put(bytes("other"), bytes("new")).await?;
                reader.commit().await
            };
            assert_eq!(outcome.await.is_err(), conflicts, "{written}");
        });
    }
}
