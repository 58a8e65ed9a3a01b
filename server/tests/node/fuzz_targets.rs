//! Runs each fuzz target without the fuzzer, on all prefixes of a valid input.

#[path = "../../../tools/fuzz/src/lib.rs"]
mod targets;

#[test]
fn fuzz_targets_accept_truncated_input() {
    let run = |target: fn(&[u8]), input: &[u8]| (0..=input.len()).for_each(|end| target(&input[..end]));
    run(targets::wire_protocol, b"2P\0SELECT 1\0\0\0\nB\0\0\0\0\0\0\0\0\nE\0\0\0\0\0\nS");
    run(targets::wire_protocol, b"1Q\0\0\0\x0dSELECT 1\0");
    run(targets::sql_text, b"COPY fuzz FROM STDIN");
    run(targets::type_input, b"[2001-02-03 04:05,)");
    run(targets::patterns, b"\0(a|b)+?\\1\nabb");
    run(targets::patterns, b"\x0cPOLYGON((0 0,2 0,0 2,0 0))\nPOINT(1 1)");
    run(targets::copy_data, b"\x01\x023,\"a\",1.5,[],{1}\n");
    run(targets::log_records, &[1; 32]);
    run(targets::rpc_frames, b"\x02\0\0\0\x08\x01");
}
