//! The command `quorate check-certs`, which tells how a node of this release treats certificates.

use quorate_io::tls::{Acceptance, CaFile, TlsError, TlsFile};

use crate::cli::prelude::*;

/// Check certificates against a CA file, as a node of this release does
///
/// Prints for each file whether its certificate is accepted, and with which common name, which is
/// the name of the user. Warns of certificates in the CA file that cannot sign others. Run this with
/// the new binary before an upgrade. It needs no keys, and opens no connection.
///
/// Exits with 1 if a certificate is refused.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate check-certs --cacert ca.pem\n  \
    quorate check-certs --cacert ca.pem server.pem peer.pem clients/*.crt")]
pub(crate) struct Args {
    /// The trusted CAs, in PEM
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: PathBuf,
    /// PEM files, each with a certificate followed by its intermediate CAs
    #[arg(value_name = "FILE")]
    certificates: Vec<PathBuf>,
}

pub(crate) fn run(Args { cacert, certificates }: Args) -> Result<ExitCode> {
    let bad_input = |error: TlsError| BadInput(error.without_setting());
    let cas = CaFile::read(&TlsFile { setting: "--cacert", path: cacert }).map_err(bad_input)?;
    warn_of(cas.warnings());

    let mut code = ExitCode::SUCCESS;
    for path in certificates {
        let file = TlsFile { setting: "file", path };
        let shown = file.path.display();
        match cas.verify(&file).map_err(bad_input)? {
            Ok(Acceptance { common_name, sides, warning }) => {
                let sides = sides.join(" and ");
                println!("{shown}: accepted as {sides}, with the common name {common_name:?}");
                warn_of(warning.map(|warning| format!("{shown}: {warning}")));
            }
            Err(why) => {
                println!("{shown}: refused: {why}");
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
