//! Fuzz targets: one function per kind of input that reaches a node from outside.
//!
//! A target accepts any bytes and panics if it finds a bug. The test suite includes this file and
//! runs each target on a few inputs, so that the targets keep compiling.

mod client;

use bytes::{Bytes, BytesMut};
use cairn_raft::command::{self, Body, Payload};
use cairn_raft::liveness::LivenessMessage;
use cairn_raft::message::RaftFrame;
use cairn_raft::wal::record::{Item, Items, RecordHeader};
use cairn_sql_types::builtin::TYPES;
use cairn_sql_types::{TextContext, Type};
use cairn_txn::rpc::{Request, Response};
use prost::Message as _;

use client::{message, query};

/// Sends frontend messages. The first byte selects the form of the rest: `0` for raw bytes in place
/// of the startup message, `1` for raw bytes after it, else one message per line, without its
/// length.
pub fn wire_protocol(input: &[u8]) {
    match input {
        [] => {}
        [b'0', raw @ ..] => client::send_raw(raw),
        [b'1', raw @ ..] => client::send_raw(&[&client::startup(client::ROLE), raw].concat()),
        [_, lines @ ..] => {
            let lines = lines.split(|&byte| byte == b'\n').filter_map(<[u8]>::split_first);
            client::run(&lines.flat_map(|(&kind, body)| message(kind, body)).collect::<Vec<_>>());
        }
    }
}

/// Parses, plans and executes a query string.
pub fn sql_text(input: &[u8]) {
    client::run(&query(&String::from_utf8_lossy(input)));
}

/// Reads the input as text and as binary form of every built-in type, and prints what is accepted.
pub fn type_input(input: &[u8]) {
    cairn_sql_system::install();
    let context = TextContext::default();
    let text = cairn_sql_types::binary::validate_utf8(input).ok();
    for info in TYPES {
        let ty = Type::new(info.kind);
        let from_text = text.and_then(|text| cairn_sql_types::parse_text(text, ty, &context).ok());
        for value in from_text.into_iter().chain(cairn_sql_types::read_binary(input, ty, &context).ok()) {
            if value.is_null() {
                continue;
            }
            cairn_sql_types::write_text(&value, ty, &context, &mut Vec::new());
            cairn_sql_types::write_binary(&value, ty, &context, &mut Vec::new());
            if info.kind.is_ordered() {
                assert!(
                    cairn_sql_types::is_equal(&value, &value, info.kind),
                    "{value:?} differs from itself"
                );
                cairn_sql_types::hash(&value, info.kind);
            }
        }
    }
}

/// Expressions that interpret a pattern or shape `p`, most of them against a subject `s`.
const PATTERN_EXPRESSIONS: [&str; 14] = [
    r"s ~* p, regexp_match(s, p), regexp_replace(s, p, '\1', 'g'), regexp_split_to_array(s, p)",
    "s LIKE p, s ILIKE p ESCAPE '#'",
    "s SIMILAR TO p, substring(s SIMILAR p ESCAPE '#')",
    "to_char(timestamptz '2001-02-03 04:05:06.7', p), to_char(interval '-1 year 2 days 03:04', p)",
    "to_timestamp(s, p), to_date(s, p)",
    "to_char(-1234.5678, p), to_char(s::numeric, p), to_char(s::float8, p)",
    "to_number(s, p)",
    "format(p, s, 3, NULL)",
    "jsonb_path_query_array(s::jsonb, p::jsonpath)",
    "to_tsvector(s) @@ to_tsquery(p), ts_headline(s, to_tsquery(p))",
    "ts_rank_cd(to_tsvector(s), websearch_to_tsquery(p))",
    "regexp_replace(s, '(.)(b)?', p, 'g')",
    "ST_Relate(p, s), ST_IsValid(p), ST_Distance(p, s), ST_Simplify(p, 1), ST_Buffer(p, 1),
        ST_Union(p, s), ST_Intersection(p, s)",
    "ST_Covers(p::geography, s::geography), ST_Distance(p::geography, s::geography),
        ST_Intersection(p::geography, s::geography), ST_Buffer(p::geography, 1)",
];

/// Applies a pattern. The first byte selects the language; a newline separates pattern and subject.
pub fn patterns(input: &[u8]) {
    let Some((&selector, text)) = input.split_first() else { return };
    let text = String::from_utf8_lossy(text).replace('\'', "''");
    let (pattern, subject) = text.split_once('\n').unwrap_or((&text, "abab 12"));
    let expression = PATTERN_EXPRESSIONS[usize::from(selector) % PATTERN_EXPRESSIONS.len()];
    client::run(&query(&format!("SELECT {expression} FROM (VALUES ('{pattern}', '{subject}')) v (p, s)")));
}

const COPY_OPTIONS: [&str; 5] = [
    "FORMAT text",
    "FORMAT csv",
    "FORMAT binary",
    r"FORMAT csv, HEADER match, ESCAPE '\', FORCE_NULL (b)",
    "DELIMITER '|', NULL '', ENCODING 'LATIN1'",
];

/// Loads and unloads COPY data. The first byte selects the format, the second the message size.
pub fn copy_data(input: &[u8]) {
    let [format, size, data @ ..] = input else { return };
    let options = COPY_OPTIONS[usize::from(*format) % COPY_OPTIONS.len()];
    let mut messages = query(&format!("COPY fuzz FROM STDIN ({options})"));
    messages.extend(data.chunks(usize::from(*size) + 1).flat_map(|chunk| message(b'd', chunk)));
    messages.extend(message(b'c', &[]));
    messages.extend(query(&format!("COPY fuzz TO STDOUT ({options})")));
    client::run(&messages);
}

/// Decodes a Raft log record. The body's checksum is skipped, as the fuzzer cannot guess it.
pub fn log_records(input: &[u8]) {
    let _ = RecordHeader::decode(input, 0);
    let _ = command::decode_identity(input);
    let _ = command::decode_shard_state(1, input);
    log_entry(input);
    for item in Items::new(input).map_while(Result::ok) {
        if let Item::Entry { data, .. } = item {
            log_entry(data);
        }
    }
}

fn log_entry(payload: &[u8]) {
    if let Ok(Payload { body: Body::Command(effects), .. }) = Payload::decode(payload) {
        for load in &effects.loads {
            let _ = load.for_each(|_, _| Ok(()));
        }
    }
}

/// Splits a stream between nodes into frames and decodes them as Raft, liveness and transaction
/// messages. It does not execute them: a node trusts well-formed requests of authenticated peers.
pub fn rpc_frames(input: &[u8]) {
    let mut stream = BytesMut::from(input);
    let frames = std::iter::from_fn(|| cairn_server::transport::take_frame(&mut stream).ok().flatten());
    for frame in frames.chain([Bytes::copy_from_slice(input)]) {
        let _ = Request::decode(frame.clone());
        let _ = Response::decode(frame.clone());
        let _ = LivenessMessage::decode(frame.clone());
        let Ok(frame) = RaftFrame::decode_frame(frame) else { continue };
        for message in frame.messages.iter().filter_map(|message| message.message().ok()) {
            message.entries.iter().for_each(|entry| log_entry(&entry.data));
        }
    }
}
