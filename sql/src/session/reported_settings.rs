//! Reports changed settings to the client with ParameterStatus.

use cairn_sql_catalog::settings::Settings;

use super::{ResultSink, SqlNode};

/// The values of the reported settings as the client last saw them.
#[derive(Default)]
pub(super) struct ReportedSettings {
    /// In the order of [`Settings::reported`].
    values: Vec<String>,
    /// The settings generation when they were sent.
    generation: u64,
}

impl ReportedSettings {
    /// Starts from the values that the client receives at startup.
    pub fn new(settings: &Settings) -> ReportedSettings {
        let values = settings.reported().map(|(_, value)| value.to_owned()).collect();
        ReportedSettings { values, generation: settings.generation() }
    }

    /// Passes a changed client encoding to the sink. It applies immediately, before ParameterStatus
    /// reports it.
    pub fn sync_client_encoding(&self, settings: &Settings, sink: &mut dyn ResultSink) {
        if self.generation != settings.generation() {
            sink.set_client_encoding(settings.encoding());
        }
    }

    /// Sends ParameterStatus for the reported settings that changed, and updates the socket's
    /// options and the application name of `session` in `pg_stat_activity`.
    pub fn report(&mut self, settings: &Settings, node: &SqlNode, session: u32, sink: &mut dyn ResultSink) {
        if self.generation == settings.generation() {
            return;
        }
        self.sync_client_encoding(settings, sink);
        sink.set_tcp_options(settings.tcp_options());
        self.generation = settings.generation();
        for ((name, value), last_sent) in settings.reported().zip(&mut self.values) {
            if last_sent != value {
                sink.parameter_status(name, value);
                *last_sent = value.to_owned();
                if name == "application_name" {
                    node.update_session(session, |entry| entry.application = value.to_owned());
                }
            }
        }
    }
}
