//! The control protocol between the harness and a node's process. The harness writes one command
//! per line to standard input, and the node responds with one line.

use std::fmt;
use std::str::FromStr;

use cairn_kv::env::NodeId;

/// The response of a node that has executed a command.
pub const ACKNOWLEDGEMENT: &str = "executed";

/// The direction in which a node drops frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Frames from the peer.
    In,
    /// Frames to the peer.
    Out,
    Both,
}

impl Direction {
    /// Returns true if incoming frames are dropped.
    pub fn is_in(self) -> bool {
        self != Direction::Out
    }

    /// Returns true if outgoing frames are dropped.
    pub fn is_out(self) -> bool {
        self != Direction::In
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlCommand {
    /// Sets the wall clock's offset, in microseconds.
    Skew(i64),
    /// Blocks all disk writes and syncs.
    Hang,
    /// Unblocks the disk.
    Unhang,
    /// Drops frames between this node and a peer.
    Cut(NodeId, Direction),
    /// Restores all links.
    Heal,
}

impl fmt::Display for ControlCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ControlCommand::Skew(micros) => write!(f, "skew {micros}"),
            ControlCommand::Hang => f.write_str("hang"),
            ControlCommand::Unhang => f.write_str("unhang"),
            ControlCommand::Cut(node, Direction::In) => write!(f, "cut {node} in"),
            ControlCommand::Cut(node, Direction::Out) => write!(f, "cut {node} out"),
            ControlCommand::Cut(node, Direction::Both) => write!(f, "cut {node} both"),
            ControlCommand::Heal => f.write_str("heal"),
        }
    }
}

impl FromStr for ControlCommand {
    type Err = String;

    fn from_str(line: &str) -> Result<ControlCommand, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let command = match words[..] {
            ["skew", micros] => micros.parse().ok().map(ControlCommand::Skew),
            ["hang"] => Some(ControlCommand::Hang),
            ["unhang"] => Some(ControlCommand::Unhang),
            ["cut", node, direction] => {
                let direction = match direction {
                    "in" => Some(Direction::In),
                    "out" => Some(Direction::Out),
                    "both" => Some(Direction::Both),
                    _ => None,
                };
                direction.zip(node.parse().ok()).map(|(direction, node)| ControlCommand::Cut(node, direction))
            }
            ["heal"] => Some(ControlCommand::Heal),
            _ => None,
        };
        command.ok_or_else(|| format!("invalid control command: {line:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let commands = [
            ControlCommand::Skew(-80_000),
            ControlCommand::Hang,
            ControlCommand::Unhang,
            ControlCommand::Cut(3, Direction::In),
            ControlCommand::Cut(1, Direction::Out),
            ControlCommand::Cut(2, Direction::Both),
            ControlCommand::Heal,
        ];
        for command in commands {
            assert_eq!(command.to_string().parse(), Ok(command));
        }
        for line in ["", "skew", "skew much", "cut 2", "cut 2 up", "cut x in", "hang now"] {
            assert!(line.parse::<ControlCommand>().is_err(), "{line:?}");
        }
    }
}
