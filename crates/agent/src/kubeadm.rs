//! Reads etcd's settings from the manifest of kubeadm's static pod.

use std::path::Path;

use quorate_cluster::render::NodeConfig;
use quorate_cluster::yaml::parse_documents;
use quorate_node::settings::read_settings;
use serde::Deserialize;

use crate::BadInput;
use crate::cluster_file::read_file;

/// The parts of a pod's manifest that say how its programs are started.
#[derive(Deserialize)]
struct Pod {
    spec: PodSpec,
}

#[derive(Deserialize)]
struct PodSpec {
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    command: Option<Vec<String>>,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
}

#[derive(Deserialize)]
struct Variable {
    name: String,
    value: Option<String>,
}

/// The settings of kubeadm's etcd, or `only` those with these names.
///
/// # Errors
///
/// The file cannot be read, or [`parse_manifest`] refuses it. The text is meant for the user.
pub fn read_kubeadm_manifest(path: &Path, only: Option<&[&str]>) -> Result<NodeConfig, String> {
    let hint = "run this as root on a control-plane node with kubeadm's etcd, or use --manifest";
    let bytes = read_file(path).map_err(|BadInput(why)| format!("{why}; {hint}"))?;
    parse_manifest(&bytes, only).map_err(|why| format!("{}: {why}", path.display()))
}

/// The settings of the container `etcd` in a manifest, or `only` those with these names.
///
/// # Errors
///
/// The manifest is not that of one pod with such a container, or its settings are not valid.
pub fn parse_manifest(manifest: &[u8], only: Option<&[&str]>) -> Result<NodeConfig, String> {
    let other = |why: &dyn std::fmt::Display| {
        format!("this is not the manifest of kubeadm's etcd ({why}); name that with --manifest")
    };

    let text = std::str::from_utf8(manifest).map_err(|error| other(&error))?;
    let documents = parse_documents(text).map_err(|error| other(&error.what))?;
    let Ok([(_, pod)]) = <[_; 1]>::try_from(documents) else {
        return Err(other(&"it does not have one document"));
    };
    let pod: Pod = serde_yaml::from_value(pod).map_err(|error| other(&error))?;
    let container = pod.spec.containers.into_iter().find(|container| container.name == "etcd");
    let container = container.ok_or_else(|| other(&"it has no container called etcd"))?;

    let words = container.command.into_iter().chain(container.args).flatten();
    let is_read = |name: &str| only.is_none_or(|names| names.contains(&name));
    let mut flags: Vec<_> = words.skip(1).collect();
    let mut is_kept = true;
    flags.retain(|word| {
        // A word without a dash is the value of the flag before it.
        if word.starts_with('-') {
            is_kept = word.trim_start_matches('-').split('=').next().is_some_and(is_read);
        }
        is_kept
    });

    let variables = container.env.into_iter().flatten();
    let variables = variables.filter_map(|variable| Some((variable.name, variable.value?)));
    let variables = variables.filter(|(name, _)| {
        let flag = name.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
        is_read(&flag)
    });

    let settings = read_settings(&flags, variables).map_err(|error| error.to_string())?;
    Ok(settings.config)
}
