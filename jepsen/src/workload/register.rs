//! The register workload: reads, writes and compare-and-sets of single rows in autocommit
//! statements. The history must be linearizable.

use crate::check::linearizability::{Operation, RegisterOp, RegisterResult};
use crate::client::{Client, Op, OpError, Table};
use crate::history::Recorder;

use super::ClientContext;

const REGISTERS: i64 = 6;

/// Initial value of every register.
pub const INITIAL: i64 = 0;

/// Creates the registers.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for key in 0..REGISTERS {
        client.execute(&Op::Insert { table: Table::Registers, key, value: INITIAL }).await?;
    }
    Ok(())
}

/// Runs one operation on a random register.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let key = rng.below(REGISTERS as u64) as i64;
    let call = match rng.below(5) {
        0 | 1 => RegisterOp::Read,
        2 | 3 => RegisterOp::Write(recorder.unique()),
        _ => {
            // Expect the latest value that any client wrote or read, so that the comparison often
            // succeeds.
            let old = recorder.with(|h| {
                h.operations.iter().rev().filter(|o| o.key == key).find_map(|o| match (o.call, o.response) {
                    (RegisterOp::Write(value), Some((_, RegisterResult::Done))) => Some(value),
                    (RegisterOp::CompareAndSet { new, .. }, Some((_, RegisterResult::Done))) => Some(new),
                    (RegisterOp::Read, Some((_, RegisterResult::Value(value)))) => Some(value),
                    _ => None,
                })
            });
            RegisterOp::CompareAndSet { old: old.unwrap_or(INITIAL), new: recorder.unique() }
        }
    };
    perform(client, recorder, key, call).await
}

/// Reads a random register. Read-only clients are needed to detect stale reads: at a partitioned
/// leaseholder, a client that also writes soon blocks on a write.
pub async fn read_step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let key = context.rng.below(REGISTERS as u64) as i64;
    perform(client, &context.recorder, key, RegisterOp::Read).await
}

async fn perform<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    key: i64,
    call: RegisterOp,
) -> Result<(), OpError> {
    let table = Table::Registers;
    let op = match call {
        RegisterOp::Read => Op::Get { table, key, lock: false },
        RegisterOp::Write(value) => Op::Set { table, key, value },
        RegisterOp::CompareAndSet { old, new } => Op::CompareAndSet { table, key, old, new },
    };
    let invoked = recorder.next_event();
    let index = recorder.invoke(|h| {
        h.operations.push(Operation { key, call, invoked, response: None });
        h.operations.len() - 1
    });
    let result = client.execute(&op).await;
    let reply = match (&result, call) {
        (Ok(op_result), RegisterOp::Read) => match op_result.clone().value() {
            Some(value) => RegisterResult::Value(value),
            None => return Err(OpError::Unexpected(format!("register {key} is gone"))),
        },
        (Ok(op_result), RegisterOp::CompareAndSet { .. }) if !op_result.clone().changed() => {
            RegisterResult::Mismatch
        }
        (Ok(op_result), RegisterOp::Write(_)) if !op_result.clone().changed() => {
            return Err(OpError::Unexpected(format!("register {key} is gone")));
        }
        (Ok(_), _) => RegisterResult::Done,
        (Err(OpError::Retry(_)), _) => RegisterResult::Aborted,
        (Err(_), _) => return result.map(|_| ()),
    };
    if reply == RegisterResult::Done {
        recorder.count_commit();
    }
    let completed = recorder.next_event();
    recorder.respond(|h| h.operations[index].response = Some((completed, reply)));
    result.map(|_| ())
}

/// Reads every register at the end. The whole history is checked afterwards.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    for key in 0..REGISTERS {
        perform(client, recorder, key, RegisterOp::Read).await?;
    }
    Ok(())
}
