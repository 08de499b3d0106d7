//! Finds the API server, the user and the proxy by kubectl's rules, because the plugin calls the API
//! itself and has kubectl reach the pods. Both must arrive at the same cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig};

use super::error::ClusterClientError;

/// The flags of kubectl that choose a Kubernetes, a user and a namespace.
#[derive(Clone, Debug, Default)]
pub struct KubeOptions {
    /// `None` for the files in `KUBECONFIG`, or else `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// `None` for the current context.
    pub context: Option<String>,
    /// `None` for that of the context.
    pub namespace: Option<String>,
    /// The user to impersonate.
    pub user: Option<String>,
    /// The groups to impersonate.
    pub groups: Vec<String>,
    /// How long the API server may be silent during a call; `None` for no limit.
    pub request_timeout: Option<Duration>,
}

impl KubeOptions {
    /// The configuration, with the name of its context. That is `None` in a pod without a kubeconfig.
    pub(super) async fn load(&self) -> Result<(Config, Option<String>), ClusterClientError> {
        let kubeconfig = self.read_kubeconfig()?;
        let context = self.context.clone().or_else(|| kubeconfig.current_context.clone());
        let mut config = match &context {
            Some(name) => load_context(kubeconfig, name).await?,
            None if self.kubeconfig.is_some() => return Err(ClusterClientError::NoContext),
            None => Config::incluster().map_err(|_| ClusterClientError::NoContext)?,
        };

        if let Some(namespace) = &self.namespace {
            config.default_namespace.clone_from(namespace);
        }
        if self.user.is_some() {
            config.auth_info.impersonate.clone_from(&self.user);
        }
        if !self.groups.is_empty() {
            if config.auth_info.impersonate.is_none() {
                return Err(ClusterClientError::Unusable("--as-group needs a user; add --as"));
            }
            config.auth_info.impersonate_groups = Some(self.groups.clone());
        }
        if let limit @ Some(_) = self.request_timeout {
            config.connect_timeout = limit;
            config.read_timeout = limit;
            config.write_timeout = limit;
            // Otherwise the time for which a connection was idle would count.
            config.reset_reader_on_write = true;
        }
        Ok((config, context))
    }

    /// As in kubectl, a missing file counts as empty unless the flag names it.
    fn read_kubeconfig(&self) -> Result<Kubeconfig, ClusterClientError> {
        let mut paths: Vec<_> = match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())
        {
            Some(list) => std::env::split_paths(&list).collect(),
            None => std::env::home_dir().iter().map(|home| home.join(".kube/config")).collect(),
        };
        paths.retain(|path| path.try_exists().unwrap_or(true));
        let paths = self.kubeconfig.clone().map_or(paths, |path| vec![path]);

        paths.into_iter().try_fold(Kubeconfig::default(), |merged, path| {
            let read = Kubeconfig::read_from(&path)
                .and_then(|next| merged.merge(without_empty_values(next)));
            read.map_err(|source| ClusterClientError::Kubeconfig { path, source: Box::new(source) })
        })
    }
}

/// kubectl writes what is not set as an empty text, which kube would take for a value. An empty
/// `current-context` would then hide that of the next file.
fn without_empty_values(mut kubeconfig: Kubeconfig) -> Kubeconfig {
    let contexts = kubeconfig.contexts.iter_mut().filter_map(|named| named.context.as_mut());
    let clusters = kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
    let of_clusters = clusters.flat_map(|cluster| {
        [
            &mut cluster.tls_server_name,
            &mut cluster.certificate_authority_data,
            &mut cluster.proxy_url,
        ]
    });
    let namespaces = contexts.map(|context| &mut context.namespace);

    for value in namespaces.chain(of_clusters).chain([&mut kubeconfig.current_context]) {
        value.take_if(|text| text.is_empty());
    }
    kubeconfig
}

async fn load_context(kubeconfig: Kubeconfig, name: &str) -> Result<Config, ClusterClientError> {
    let context = kubeconfig.contexts.iter().find(|named| named.name == name);
    let context = context.and_then(|named| named.context.as_ref());
    let context = context.ok_or_else(|| ClusterClientError::UnknownContext(name.to_owned()))?;
    let has_namespace = context.namespace.is_some();
    let cluster = kubeconfig.clusters.iter().find(|named| named.name == context.cluster);
    let own_proxy = cluster.and_then(|named| named.cluster.as_ref()?.proxy_url.clone());

    let options =
        KubeConfigOptions { context: Some(name.to_owned()), ..KubeConfigOptions::default() };
    let config = Config::from_custom_kubeconfig(kubeconfig, &options).await;
    let mut config = config.map_err(|error| ClusterClientError::NoKubernetes(Box::new(error)))?;
    if config.cluster_url.scheme().is_none() {
        return Err(ClusterClientError::Unusable(
            "the kubeconfig's server is no URL; begin it with https://",
        ));
    }

    // In a pod, kubectl takes the pod's namespace for a context without one.
    if !has_namespace && let Ok(pod) = Config::incluster() {
        let variable =
            std::env::var("POD_NAMESPACE").ok().filter(|namespace| !namespace.is_empty());
        config.default_namespace = variable.unwrap_or(pod.default_namespace);
    }

    // kube compares NO_PROXY with the proxy instead of the server, and applies it to `proxy-url` too.
    let proxy = choose_proxy(own_proxy, &config.cluster_url, |name| std::env::var(name).ok());
    // kube lets a SOCKS proxy resolve the names anyway, but sends it no password.
    let proxy = proxy.map(|url| url.replacen("socks5h://", "socks5://", 1));
    if proxy.as_ref().is_some_and(|url| url.starts_with("socks5://") && url.contains('@')) {
        return Err(ClusterClientError::Unusable(
            "the plugin cannot log in to a SOCKS proxy; use one without a password, or an HTTP proxy",
        ));
    }
    let proxy_url = proxy.map(|url| url.parse::<Uri>()).transpose();
    config.proxy_url =
        proxy_url.map_err(|error| ClusterClientError::NoKubernetes(Box::new(error)))?;
    Ok(config)
}

/// The cluster's `proxy-url`, or else the proxy of Go's `http.ProxyFromEnvironment`.
fn choose_proxy(
    own: Option<String>,
    server: &Uri,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let read = |name: &str| {
        [name, &name.to_lowercase()]
            .into_iter()
            .filter_map(&variable)
            .find(|value| !value.is_empty())
    };
    if let Some(own) = own.filter(|url| !url.is_empty()) {
        return Some(own);
    }
    let host = server.host()?.trim_matches(['[', ']']);
    if host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
        return None;
    }

    let is_plain = server.scheme_str() == Some("http");
    let proxy = read(if is_plain { "HTTP_PROXY" } else { "HTTPS_PROXY" })?;
    let proxy = if proxy.contains("://") { proxy } else { format!("http://{proxy}") };

    // Go reads `*.example.com` as `.example.com`, and `*` as every address too.
    let exceptions = read("NO_PROXY").unwrap_or_default().replace("*.", ".");
    if exceptions.split(',').any(|exception| exception.trim() == "*") {
        return None;
    }
    let port = server.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    let exceptions = format!("{exceptions},").replace(&format!(":{port},"), ",");
    Matcher::builder().all(proxy.clone()).no(exceptions).build().intercept(server)?;
    Some(proxy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn empty_values_count_as_none_and_what_cannot_work_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let load = async |cluster: &str| {
            let text = format!(
                "current-context: a\ncontexts: [{{name: a, context: {{cluster: a, namespace: ''}}}}]\n\
                 clusters: [{{name: a, cluster: {{tls-server-name: '', {cluster}}}}}]"
            );
            std::fs::write(dir.path().join("config"), text).unwrap();
            KubeOptions { kubeconfig: Some(dir.path().join("config")), ..KubeOptions::default() }
                .load()
                .await
        };

        let (config, _) = load("server: 'https://a', proxy-url: 'socks5h://b:1'").await.unwrap();
        assert!(!config.default_namespace.is_empty() && config.tls_server_name.is_none());
        assert_eq!(config.proxy_url.unwrap().scheme_str(), Some("socks5"));
        for wrong in
            ["server: 'a:6443'", "server: 'https://a', proxy-url: 'socks5://me:secret@b:1'"]
        {
            assert!(matches!(load(wrong).await, Err(ClusterClientError::Unusable(_))), "{wrong}");
        }

        let read = |text| without_empty_values(Kubeconfig::from_yaml(text).unwrap());
        let merged = read("current-context: ''").merge(read("current-context: b")).unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("b"));
    }

    #[test]
    fn the_proxy_is_the_one_that_kubectl_takes() {
        let own = Some("socks5://own:1080");
        let shell = Some("http://shell:3128");
        for (proxy_url, server, exceptions, expected) in [
            (own, "https://127.0.0.1:6443", "*", own),
            (None, "https://api.example.com", "shell", shell),
            (None, "https://api.example.com", "other, .example.com", None),
            (None, "https://api.example.com", "*.example.com", None),
            (None, "https://api.example.com:6443", "api.example.com:6443", None),
            (None, "https://api.example.com:6443", "api.example.com:443", shell),
            (None, "https://192.0.2.1:6443", "192.0.2.0/24", None),
            (None, "https://192.0.2.1:6443", "*", None),
            (None, "https://[::1]:6443", "", None),
            (None, "http://api.example.com", "", None),
        ] {
            let variable = |name: &str| match name {
                "https_proxy" => Some("shell:3128".to_owned()),
                "NO_PROXY" => Some(exceptions.to_owned()),
                _ => None,
            };
            let chosen =
                choose_proxy(proxy_url.map(str::to_owned), &server.parse().unwrap(), variable);
            assert_eq!(chosen.as_deref(), expected, "{server} with NO_PROXY={exceptions}");
        }
    }
}
