//! The command `quorate kubectl`, which shows clusters in Kubernetes, and asks the operator to
//! replace a member. kubectl runs it as its plugin `kubectl quorate`, if the program is on the PATH
//! under the name `kubectl-quorate`.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, stdin};
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;

use futures_util::StreamExt;
use quorate_cluster::{NodeName, Role};
use quorate_plan::report::NodeHealth;

use super::kubectl_status::{current_activity, print_cluster, print_clusters};
use super::moves::target::Target;
use super::moves::{hand_over, promote};
use super::status::OutputFormat;
use super::{BadInput, cert, confirm, print, recover, top, ui};
use crate::operator::cluster_client::ClusterClient;
use crate::operator::pods::ROTATE_CA_ANNOTATION;
use crate::operator::resource::ClusterObject;
use crate::operator::status::MemberStatus;

/// Show clusters in Kubernetes, and have a member replaced
///
/// `kubectl quorate …` runs the same commands, once a link to this program with the name
/// kubectl-quorate is on the PATH.
#[derive(Debug, clap::Parser)]
#[command(version = super::VERSION, propagate_version = true)]
#[command(
    after_help = "Examples:\n  quorate kubectl status\n  quorate kubectl status demo -n db\n  \
    quorate kubectl replace demo demo-1\n\nAs a plugin:\n  ln -s $(command -v quorate) \
    /usr/local/bin/kubectl-quorate\n  kubectl quorate status"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    /// The namespace [default: the one of the current context; for `ui`, all]
    #[arg(short, long, global = true, value_name = "NS")]
    namespace: Option<String>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the state of all clusters of a namespace, or of one cluster with its members
    ///
    /// Exit codes with a cluster's name: 0 healthy · 3 serves, but is degraded or is being changed
    /// · 4 no quorum answers
    Status {
        /// The cluster
        name: Option<String>,
        /// The output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// Show what fills a cluster, and who loads it
    ///
    /// As `quorate top`. This needs the permission to forward ports to the pods and, with TLS, to read the Secret NAME-root.
    Top {
        /// The cluster
        name: String,
        #[command(flatten)]
        choice: top::Choice,
    },
    /// Serve a live page of all clusters that you may read, or of those in --namespace
    ///
    /// The page is read-only, and is served on loopback until Ctrl-C. Sizes, lag and plots need the permission
    /// to forward ports to the pods, and past steps the one to list Events.
    Ui(ui::PortArg),
    /// Issue a client certificate from a cluster's own CA
    ///
    /// Writes tls.crt, tls.key and ca.crt into a new directory, and prints etcdctl's variables for
    /// them. This needs the permission to read the Secrets NAME-ca and NAME-root.
    Cert {
        /// The cluster
        name: String,
        #[command(flatten)]
        certificate: cert::CertificateArgs,
    },
    /// Ask the operator to replace a cluster's own CA, and all certificates that it manages
    ///
    /// The former CA stays trusted for spec.tls.formerCaDays, by default 30. Within that time, every
    /// client has to load the new files. If a key has leaked, set that field to 0.
    RotateCa {
        /// The cluster
        name: String,
    },
    /// Restart the members one at a time, and try a change again that has failed
    ///
    /// This sets spec.rollout.restartedAt to the present time.
    Restart {
        /// The cluster
        name: String,
    },
    /// Show the steps that the operator will take next
    Plan {
        /// The cluster
        name: String,
    },
    /// Ask the operator to replace a node's member, in the safe order
    ///
    /// The new member gets a new volume, and the old one is removed only once there is a place for
    /// the new one. To leave a machine, cordon it first.
    ///
    /// The operator replaces lost members by itself, but only a limited number of times a day for
    /// each node. After this command it counts anew.
    Replace {
        /// The cluster
        name: String,
        /// The node whose member is replaced, such as demo-1
        node: String,
        /// Replace a healthy member without asking for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    Recover(recover::kubernetes::Args),
    /// Let a standby take the place of its source
    ///
    /// As `quorate promote`. This needs the permissions to forward ports to the pods, and to read the Secret NAME-root.
    Promote {
        /// The standby
        name: String,
        #[command(flatten)]
        choice: promote::Choice,
    },
    /// Stop serving, and write a snapshot from which etcd goes on
    ///
    /// As `quorate hand-over`. This needs the same permissions as `promote`.
    HandOver {
        /// The cluster
        name: String,
        #[command(flatten)]
        choice: hand_over::Choice,
    },
    /// Print the log of a node's member
    Logs {
        /// The cluster
        name: String,
        /// The node, such as demo-1
        node: String,
        /// Keep printing new lines as they are written
        #[arg(short, long)]
        follow: bool,
        /// Print the log of the container that ran before the present one
        #[arg(short, long)]
        previous: bool,
        /// Print only this many of the last lines
        #[arg(long, value_name = "N")]
        tail: Option<i64>,
    },
}

/// Whether the program was called by the name `kubectl-quorate`, which is how kubectl calls a
/// plugin.
pub(super) fn is_called_as_plugin(args: &[OsString]) -> bool {
    let name = args.first().and_then(|it| Path::new(it).file_name());
    name == Some(OsStr::new("kubectl-quorate"))
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let is_one_namespace = args.namespace.is_some();
        let client = ClusterClient::new(args.namespace).await?;
        match args.command {
            Command::Status { name: None, output } => print_clusters(&client, output).await,
            Command::Status { name: Some(name), output } => {
                print_cluster(&client, &name, output).await
            }
            Command::Top { name, choice } => choice.show_in_kubernetes(&client, &name).await,
            Command::Ui(port) => ui::run_for_kubernetes(client, is_one_namespace, port).await,
            Command::Cert { name, certificate } => {
                let spec = find_cluster(&client, &name).await?.spec;
                certificate.issue(&spec, &client.read_authority(&name).await?)
            }
            Command::RotateCa { name } => {
                let spec = find_cluster(&client, &name).await?.spec;
                let authority = cert::own_authority(&spec, &client.read_authority(&name).await?)?;
                client.annotate(&name, ROTATE_CA_ANNOTATION, &authority.fingerprint()).await?;
                print_request(&client, &name, "a new CA");
                Ok(ExitCode::SUCCESS)
            }
            Command::Restart { name } => {
                find_cluster(&client, &name).await?;
                client.request_restart(&name).await?;
                print_request(&client, &name, "a restart");
                Ok(ExitCode::SUCCESS)
            }
            Command::Plan { name } => print_plan(&client, &name).await,
            Command::Replace { name, node, yes } => {
                request_replacement(&client, &name, &node, yes).await
            }
            Command::Recover(args) => recover::kubernetes::run(&client, args).await,
            Command::Promote { name, choice } => {
                choice.carry_out(&Target::in_kubernetes(&client, &name).await?).await
            }
            Command::HandOver { name, choice } => {
                choice.carry_out(&Target::in_kubernetes(&client, &name).await?).await
            }
            Command::Logs { name, node, follow, previous, tail } => {
                let object = find_cluster(&client, &name).await?;
                let member = find_member(&object, &node)?;
                let Some(pod) = member.pod.clone() else {
                    return Err(BadInput(format!("{node} has no pod yet")).into());
                };
                let lines = client.pod_log(&pod, follow, previous, tail).await?;
                let mut lines = pin!(lines);
                while let Some(line) = lines.next().await {
                    println!("{}", line?);
                    if print::is_reader_gone() {
                        break;
                    }
                }
                Ok(ExitCode::SUCCESS)
            }
        }
    })
}

/// Prints the steps that the operator will take next. It has written them into the cluster's
/// status.
async fn print_plan(client: &ClusterClient, name: &str) -> anyhow::Result<ExitCode> {
    let status = find_cluster(client, name).await?.status.unwrap_or_default();
    let activity = current_activity(&status);
    if !activity.is_empty() {
        println!("now: {activity}");
    }
    for (number, step) in (1..).zip(&status.plan) {
        println!("{number:>3}. {step}");
    }
    if activity.is_empty() && status.plan.is_empty() {
        println!("nothing: {name} is healthy");
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks the operator to replace the member of a node. `yes` means that the user is not asked again
/// if the member is healthy.
async fn request_replacement(
    client: &ClusterClient,
    name: &str,
    node: &str,
    yes: bool,
) -> anyhow::Result<ExitCode> {
    let object = find_cluster(client, name).await?;
    let member = find_member(&object, node)?;
    let status = object.status.clone().unwrap_or_default();
    if status.voting_members == 1 && member.role == Some(Role::Voter) {
        return Err(BadInput(format!(
            "{node} runs the only voter of {name}: replacing it would lose everything; scale to \
             3 first: kubectl scale etcd {name} -n {} --replicas=3",
            client.namespace()
        ))
        .into());
    }
    let question = format!("{node} is healthy; replace its member all the same?");
    if member.health == NodeHealth::Healthy && !yes && !confirm(&question, stdin().is_terminal())? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    client.request_replacement(name, node).await?;
    print_request(client, name, "a replacement");
    Ok(ExitCode::SUCCESS)
}

fn print_request(client: &ClusterClient, name: &str, what: &str) {
    let command = format!("kubectl quorate status {name} -n {}", client.namespace());
    println!("{what} is requested; `{command}` shows the progress");
}

/// Reads a cluster from the API server. An error if there is none with this name.
pub(super) async fn find_cluster(
    client: &ClusterClient,
    name: &str,
) -> anyhow::Result<ClusterObject> {
    let cluster = client.get(name).await?;
    cluster.ok_or_else(|| {
        let namespace = client.namespace();
        let hint = "kubectl get etcd -A shows all there are";
        BadInput(format!("there is no cluster {name} in the namespace {namespace}: {hint}")).into()
    })
}

/// The state of the member that runs on this node. An error if the cluster has no such node.
fn find_member(object: &ClusterObject, node: &str) -> Result<MemberStatus, BadInput> {
    let status = object.status.clone().unwrap_or_default();
    let name = NodeName(node.to_owned());
    if let Some(member) = status.members.iter().find(|m| m.name == name) {
        return Ok(member.clone());
    }
    let names: Vec<_> = status.members.iter().map(|m| m.name.to_string()).collect();
    let cluster = object.metadata.name.clone().unwrap_or_default();
    Err(BadInput(format!("{node} is not a node of {cluster}; its nodes are: {}", names.join(", "))))
}
