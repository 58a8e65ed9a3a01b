//! Encoding of routines, triggers and event triggers.

use cairn_sql_expr::func::Volatility;
use cairn_sql_parser::ast::{ArgMode, CommandEvent, TriggerState, TriggerTiming};
use cairn_sql_types::{Result, SqlError, StoredDefinition};

use super::{Renumbering, corrupt, decode_type, encode_type};
use crate::descriptor::event_trigger::EventTriggerDesc;
use crate::descriptor::routine::{ArgDesc, Language, ResultDesc, RoutineDefinition};
use crate::descriptor::trigger::TriggerDesc;
use crate::proto::{StoredAggregate, StoredColumn, StoredEventTrigger, StoredRoutine, StoredTrigger};

const LANGUAGES: [Language; 2] = [Language::Sql, Language::PlPgSql];
const VOLATILITIES: [Volatility; 3] = [Volatility::Immutable, Volatility::Stable, Volatility::Volatile];
const TIMINGS: [TriggerTiming; 3] = [TriggerTiming::Before, TriggerTiming::After, TriggerTiming::InsteadOf];
const MODES: [ArgMode; 5] = [ArgMode::In, ArgMode::Out, ArgMode::InOut, ArgMode::Variadic, ArgMode::Table];

fn encode_variant<T: PartialEq>(all: &[T], variant: &T) -> u32 {
    all.iter().position(|other| other == variant).expect("the table lists every variant") as u32
}

fn decode_variant<T: Copy>(all: &[T], number: u32, error_message: &str) -> Result<T> {
    all.get(number as usize).copied().ok_or_else(|| corrupt(error_message))
}

impl From<&RoutineDefinition> for StoredRoutine {
    fn from(routine: &RoutineDefinition) -> StoredRoutine {
        let arg = |arg: &ArgDesc| StoredColumn {
            name: arg.name.clone(),
            default_text: arg.default.as_deref().map(str::to_owned),
            ..encode_type(arg.ty)
        };
        let result = &routine.result;
        StoredRoutine {
            is_procedure: routine.is_procedure,
            args: routine.args.iter().map(arg).collect(),
            modes: routine.args.iter().map(|arg| char::from(arg.mode.letter())).collect(),
            result: Some(encode_type(result.ty)),
            is_set: result.is_set,
            language: encode_variant(&LANGUAGES, &routine.language),
            volatility: encode_variant(&VOLATILITIES, &routine.volatility),
            strict: routine.strict,
            leakproof: routine.leakproof,
            is_definer: routine.is_definer,
            parallel: routine.parallel.into(),
            cost: routine.cost,
            rows: routine.rows,
            settings: routine
                .settings
                .iter()
                .flat_map(|(name, value)| [name.clone(), value.clone()])
                .collect(),
            source: routine.source.clone(),
            sql_body: routine.sql_body.as_deref().map(str::to_owned),
            aggregate: routine.aggregate.as_ref().map(StoredAggregate::from),
        }
    }
}

impl TryFrom<StoredRoutine> for RoutineDefinition {
    type Error = SqlError;

    fn try_from(stored: StoredRoutine) -> Result<RoutineDefinition> {
        let args = stored.args.iter().zip(stored.modes.bytes()).map(|(arg, letter)| {
            let mode = MODES.into_iter().find(|mode| mode.letter() == letter);
            Ok(ArgDesc {
                name: arg.name.clone(),
                mode: mode.ok_or_else(|| corrupt("unknown argument mode"))?,
                ty: decode_type(arg)?,
                default: arg.default_text.as_deref().map(StoredDefinition::new),
            })
        });
        let result = stored.result.as_ref().ok_or_else(|| corrupt("a routine has no result"))?;
        Ok(RoutineDefinition {
            is_procedure: stored.is_procedure,
            args: args.collect::<Result<_>>()?,
            result: ResultDesc { ty: decode_type(result)?, is_set: stored.is_set },
            language: decode_variant(&LANGUAGES, stored.language, "unknown language")?,
            volatility: decode_variant(&VOLATILITIES, stored.volatility, "unknown volatility")?,
            strict: stored.strict,
            leakproof: stored.leakproof,
            is_definer: stored.is_definer,
            parallel: stored.parallel as u8,
            cost: stored.cost,
            rows: stored.rows,
            settings: stored
                .settings
                .chunks_exact(2)
                .map(|pair| (pair[0].clone(), pair[1].clone()))
                .collect(),
            source: stored.source,
            sql_body: stored.sql_body.map(StoredDefinition::new),
            aggregate: stored.aggregate.map(TryInto::try_into).transpose()?,
        })
    }
}

impl From<&TriggerDesc> for StoredTrigger {
    fn from(trigger: &TriggerDesc) -> StoredTrigger {
        let events = [trigger.on_insert, trigger.on_update, trigger.on_delete, trigger.on_truncate];
        StoredTrigger {
            id: trigger.id,
            name: trigger.name.clone(),
            function: trigger.function,
            timing: encode_variant(&TIMINGS, &trigger.timing),
            for_each_row: trigger.for_each_row,
            events: events.iter().enumerate().map(|(bit, is_on)| u32::from(*is_on) << bit).sum(),
            columns: trigger.columns.iter().map(|attnum| i32::from(*attnum)).collect(),
            condition: trigger.condition.as_deref().map(str::to_owned),
            arguments: trigger.arguments.clone(),
            old_table: trigger.old_table.clone(),
            new_table: trigger.new_table.clone(),
            is_constraint: trigger.is_constraint,
            deferrable: trigger.deferrable,
            deferred: trigger.deferred,
            referenced: trigger.referenced.unwrap_or(0),
            enabled: trigger.enabled.letter().into(),
            parent: trigger.parent.unwrap_or(0),
        }
    }
}

impl TryFrom<StoredTrigger> for TriggerDesc {
    type Error = SqlError;

    fn try_from(stored: StoredTrigger) -> Result<TriggerDesc> {
        let is_on = |bit: u32| stored.events & 1 << bit != 0;
        Ok(TriggerDesc {
            id: stored.id,
            function: stored.function,
            timing: decode_variant(&TIMINGS, stored.timing, "unknown trigger timing")?,
            for_each_row: stored.for_each_row,
            on_insert: is_on(0),
            on_update: is_on(1),
            on_delete: is_on(2),
            on_truncate: is_on(3),
            columns: stored.columns.iter().map(|attnum| *attnum as i16).collect(),
            enabled: TriggerState::from_letter(stored.enabled as u8)
                .ok_or_else(|| corrupt("unknown trigger state"))?,
            name: stored.name,
            condition: stored.condition.map(StoredDefinition::new),
            arguments: stored.arguments,
            old_table: stored.old_table,
            new_table: stored.new_table,
            is_constraint: stored.is_constraint,
            deferrable: stored.deferrable,
            deferred: stored.deferred,
            referenced: (stored.referenced != 0).then_some(stored.referenced),
            parent: (stored.parent != 0).then_some(stored.parent),
        })
    }
}

impl From<&EventTriggerDesc> for StoredEventTrigger {
    fn from(trigger: &EventTriggerDesc) -> StoredEventTrigger {
        StoredEventTrigger {
            id: trigger.id,
            name: trigger.name.clone(),
            event: encode_variant(&CommandEvent::ALL, &trigger.event),
            tags: trigger.tags.clone(),
            function: trigger.function,
            owner: trigger.owner,
            enabled: trigger.enabled.letter().into(),
        }
    }
}

impl TryFrom<StoredEventTrigger> for EventTriggerDesc {
    type Error = SqlError;

    fn try_from(stored: StoredEventTrigger) -> Result<EventTriggerDesc> {
        Ok(EventTriggerDesc {
            id: stored.id,
            name: stored.name,
            event: decode_variant(&CommandEvent::ALL, stored.event, "unknown event trigger event")?,
            tags: stored.tags,
            function: stored.function,
            owner: stored.owner,
            enabled: TriggerState::from_letter(stored.enabled as u8)
                .ok_or_else(|| corrupt("unknown trigger state"))?,
        })
    }
}

impl StoredRoutine {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        self.args.iter_mut().chain(&mut self.result).for_each(|value| renumbering.map_column(value));
        self.aggregate.iter_mut().for_each(|aggregate| aggregate.renumber(renumbering));
        self.sql_body.iter_mut().for_each(|body| renumbering.map_text(body));
    }
}

impl StoredTrigger {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oids([&mut self.id, &mut self.function, &mut self.referenced, &mut self.parent]);
        self.condition.iter_mut().for_each(|condition| renumbering.map_text(condition));
    }
}

impl StoredEventTrigger {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oids([&mut self.id, &mut self.function]);
    }
}
