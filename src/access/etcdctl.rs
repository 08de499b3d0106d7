//! What etcdctl needs to reach a cluster as root: its endpoints, and the variables for TLS and a login.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_agent::cluster_file::last_spec;
use quorate_agent::passwords::read_password;
use quorate_client::Client;
use quorate_cluster::spec::ROOT;
use quorate_cluster::tls::CA_FILE;
use quorate_cluster::with_causes;
use quorate_io::tls::managed::{BundleName, Bundles, CERTIFICATE_FILE, KEY_FILE, Purpose};
use rustix::fs::{MemfdFlags, memfd_create};

use super::members::serves_tls;
use super::{BadInput, Cluster, Home, Intent, Members, Resource, Result, bail, causing};

/// Each of etcdctl's flags for TLS, with its file in a bundle.
const TLS_FLAGS: [(&str, &str); 3] =
    [("cacert", CA_FILE), ("cert", CERTIFICATE_FILE), ("key", KEY_FILE)];

/// The way to a cluster for a child process. It works until this is dropped.
pub(crate) struct EtcdctlAccess {
    pub(crate) members: Members,
    /// The values for TLS and the login, by the name of etcdctl's flag.
    pub(crate) settings: BTreeMap<&'static str, OsString>,
    /// The files that `settings` name, if they exist only in memory.
    memory_files: Vec<File>,
}

impl Cluster {
    /// Needs no quorum, because etcdctl is also the tool for a cluster without one.
    pub(crate) async fn etcdctl_access(&self, timeout: Duration) -> Result<EtcdctlAccess> {
        match self {
            Cluster::Machine(home) | Cluster::Hosts(home) => {
                let home = Home { intent: Intent::Read, ..home.clone() };
                let mut access = EtcdctlAccess::new(Box::pin(home.members(timeout)).await?);
                access.add_root_of_home(&home)?;
                Ok(access)
            }
            Cluster::External(home) => {
                let mut access = EtcdctlAccess::new(self.members(timeout).await?);
                access.add_root_of_external(home)?;
                Ok(access)
            }
            Cluster::Kubernetes(resource) => {
                // The tunnels come first, so that kubectl does not inherit the key.
                let mut access = EtcdctlAccess::new(self.members(timeout).await?);
                if serves_tls(resource.status.tls.as_ref()) {
                    let bundles = resource.client().read_root_bundle(&resource.name).await?;
                    let is_own_ca = resource.object.spec.tls_issuer().is_own();
                    if !is_own_ca {
                        let lacks_address = lacks_tunnel_address(&access.members, &bundles).await?;
                        // kubectl may end a tunnel when a connection through it is reset.
                        access.members = self.members(timeout).await?;
                        if lacks_address {
                            access.verify_in_place_of_etcdctl().await;
                        }
                    }
                    access.add_root_from_secret(resource, &bundles)?;
                }
                Ok(access)
            }
            Cluster::Endpoints(_) => bail!(self.unmanaged()),
        }
    }
}

impl EtcdctlAccess {
    fn new(members: Members) -> EtcdctlAccess {
        EtcdctlAccess { members, settings: BTreeMap::new(), memory_files: Vec::new() }
    }

    fn add_root_of_home(&mut self, home: &Home) -> Result<()> {
        if serves_tls(home.files.read_status()?.as_ref()) {
            let dir = home.files.bundle_dir(&BundleName::Root);
            for (flag, name) in TLS_FLAGS {
                // An adopted cluster has no certificate for root if its clients need none.
                let path = dir.join(name);
                if path.try_exists()? {
                    self.settings.insert(flag, path.into());
                }
            }
        }

        let (cluster, _) = last_spec::read_spec(&home.files)?;
        self.add_password(cluster.spec.root_password_file())
    }

    fn add_root_of_external(&mut self, home: &Home) -> Result<()> {
        let (cluster, _) = last_spec::read_spec(&home.files)?;
        let Some(spec) = cluster.spec.external else { return Ok(()) };

        let files = [("cacert", spec.ca_file), ("cert", spec.cert_file), ("key", spec.key_file)];
        for (flag, path) in files {
            self.settings.extend(path.map(|path| (flag, path.into())));
        }
        self.add_password(spec.root_password_file.as_deref())
    }

    fn add_password(&mut self, file: Option<&str>) -> Result<()> {
        let Some(file) = file else { return Ok(()) };
        let password =
            read_password(file).map_err(|fault| BadInput(format!("rootPasswordFile: {fault}")))?;
        self.settings.insert("user", ROOT.into());
        self.settings.insert("password", password.into_text().into());
        Ok(())
    }

    fn add_root_from_secret(&mut self, resource: &Resource, bundles: &Bundles) -> Result<()> {
        for (flag, name) in TLS_FLAGS {
            let text = bundles.0.get(&BundleName::Root).and_then(|bundle| bundle.0.get(name));
            let Some(text) = text else { bail!("the Secret {}-root lacks {name}", resource.name) };
            let file = create_memory_file(name, text)
                .map_err(causing("cannot keep root's certificate in memory"))?;
            self.settings.insert(flag, format!("/proc/self/fd/{}", file.as_raw_fd()).into());
            self.memory_files.push(file);
        }
        Ok(())
    }

    /// etcdctl cannot be told to expect another name than that in its endpoint. So each member is verified here
    /// by the cluster's name, over the same tunnel that etcdctl then uses unverified.
    async fn verify_in_place_of_etcdctl(&mut self) {
        let client = &self.members.client;
        let checks = self.members.endpoints.iter_mut().map(async |endpoint| {
            let Ok(url) = &endpoint.url else { return };
            if let Err(error) = client.status(url).await {
                endpoint.url = Err(with_causes(&error));
            }
        });
        join_all(checks).await;
        self.settings.insert("insecure-skip-tls-verify", "true".into());
    }
}

/// Whether a member answers under the cluster's name, but not under the address of its tunnel. A certificate
/// of another issuer need not have that address.
async fn lacks_tunnel_address(members: &Members, bundles: &Bundles) -> Result<bool> {
    let by_name = &members.client;
    let by_address = Client::with_tls(by_name.timeout(), bundles.connector(&Purpose::Root, None)?);
    let urls = members.endpoints.iter().filter_map(|endpoint| endpoint.url.as_ref().ok());
    let checks = urls.map(async |url| {
        by_name.status(url).await.is_ok() && by_address.status(url).await.is_err()
    });
    Ok(join_all(checks).await.contains(&true))
}

/// A file that children inherit, and that ends with the last of them, even after SIGKILL.
fn create_memory_file(name: &str, text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create(name, MemfdFlags::empty())?);
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}
