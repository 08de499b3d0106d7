//! Fuzz target: the configuration of a node, as environment file, config file, flags and systemd
//! unit, and the settings of a starting process.
//!
//! - A configuration that was read from one format is written in each format that can represent it,
//!   and reads back the same. The others refuse it.
//! - The settings of a start, completed with defaults and written as flags, read back as the same
//!   settings.
//! - The engine reads any configuration without a panic.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_cluster::render;
use quorate_cluster::render::NodeConfig;
use quorate_node::embedded;
use quorate_node::settings;

fuzz_target!(|data: &[u8]| {
    let Some((form, text)) = data.split_first() else { return };
    let Ok(text) = std::str::from_utf8(text) else { return };
    let read = match form % 5 {
        0 => render::parse_env(text).ok(),
        1 => render::parse_yaml(text).ok(),
        2 => render::parse_flags_text(text).ok(),
        3 => render::parse_systemd(text).ok(),
        _ => start_settings(text),
    };
    let Some(config) = read else { return };
    check_round_trips(&config);
    let _ = embedded::read_options(&config);
});

fn check_round_trips(config: &NodeConfig) {
    if let Ok(text) = render::print_env(config) {
        assert_eq!(render::parse_env(&text).as_ref(), Ok(config), "{text}");
    }
    if let Ok(text) = render::print_yaml(config) {
        assert_eq!(render::parse_yaml(&text).as_ref(), Ok(config), "{text}");
    }
    if let Ok(text) = render::print_systemd(config, "/usr/bin/etcd") {
        assert_eq!(render::parse_systemd(&text).as_ref(), Ok(config), "{text}");
    }
    // Flags can represent everything but a NUL character.
    if let Ok(text) = render::print_flags(config) {
        assert_eq!(render::parse_flags_text(&text).as_ref(), Ok(config), "{text}");
    }
}

/// The configuration of a start with these flags and environment variables, one on each line.
fn start_settings(text: &str) -> Option<NodeConfig> {
    // The flag names a file of this machine, which would then be read.
    if text.to_ascii_lowercase().replace('_', "-").contains("config-file") {
        return None;
    }
    let (flags, variables): (Vec<_>, Vec<_>) =
        text.lines().partition::<Vec<_>, _>(|line| line.starts_with('-'));
    let flags: Vec<_> = flags.into_iter().map(str::to_owned).collect();
    let variables = variables.into_iter().filter_map(|it| it.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let config = settings::read_settings(&flags, variables).ok()?.config;
    if let Ok(flags) = config.to_flags() {
        let again = settings::read_settings(&flags, []).expect("flags that were printed");
        assert_eq!((&again.config, again.warnings.len()), (&config, 0), "{flags:?}");
    }
    Some(config)
}
