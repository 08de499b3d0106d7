//! Reads the passwords of `spec.auth` from Secrets.

use kube::ResourceExt;
use quorate_cluster::spec::{AuthSpec, PasswordSecretSpec};
use quorate_reconcile::auth::{CERTIFICATES_NEEDED, Password, Passwords};

use super::PodExecutor;
use super::status::Blocked;

impl PodExecutor {
    pub(super) async fn read_passwords_if_due(&self, spec: &AuthSpec) -> Option<Passwords> {
        self.status().auth.as_ref().filter(|it| self.auth.is_due(spec, it))?;
        let mut passwords = Passwords::new();
        for user in &spec.users {
            if let Some(secret) = &user.password_secret {
                passwords.insert(user.name.clone(), self.read_password(secret).await);
            }
        }
        Some(passwords)
    }

    async fn read_password(&self, spec: &PasswordSecretSpec) -> Result<Password, String> {
        let (name, key) = (&spec.name, spec.key.as_deref().unwrap_or("password"));
        let secret = self.read_secret(name).await.map_err(|error| {
            error.lasting_reason().unwrap_or_else(|| format!("{error}; wait for the API server"))
        })?;
        let missing = || format!("there is no Secret {name} with the key {key}; create it");
        let secret = secret.ok_or_else(missing)?;
        let content = secret.data.as_ref().and_then(|it| it.get(key)).ok_or_else(missing)?;
        Password::parse(&content.0, secret.resource_version().unwrap_or_default())
            .map_err(|why| format!("the key {key} of the Secret {name} {why}"))
    }

    /// Set while users or roles cannot be applied, or keep the cluster from leaving TLS.
    pub(super) fn blocked_by_auth(&self) -> Option<Blocked> {
        let problem = match &self.status().auth {
            Some(status) => status.problem.as_deref()?,
            None => Some(CERTIFICATES_NEEDED).filter(|_| self.tls.is_held_for_auth)?,
        };
        Some(Blocked::from_sentence("AuthNotApplied", problem, "correct spec.auth"))
    }
}
