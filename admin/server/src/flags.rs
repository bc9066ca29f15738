//! The options of nsqadmin.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use grapevine_admin::sums::Network;
use grapevine_config::values::duration;
use grapevine_config::{
    Basics, Live, SecretFlag, ServerOptions, auth_file_without_effect, flag_or_variable, go_flags,
    is_host_port, one_kind, validate_http_auth,
};
use grapevine_net::tls::{self, CaCertificates, Identity, PemFile, TlsFiles, Trusted, Versions};
use http::HeaderName;
use rustls::ClientConfig;

/// Flags and config keys of nsqadmin 1.3.0; a doc comment is the flag's line in the usage text.
///
/// Source: apps/nsqadmin/main.go and nsqadmin/options.go (nsq 1.3.0).
#[derive(Clone, Debug, Parser)]
#[command(name = "nsqadmin", mut_arg("log_prefix", |arg| arg.default_value("[nsqadmin] ")))]
pub struct NsqadminOptions {
    /// The flags that all servers have.
    #[command(flatten)]
    pub(crate) basics: Basics,
    /// host:port of the pages and their JSON
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4171")]
    pub(super) http_address: String,
    /// URL path prefix of all pages
    #[arg(long, value_name = "string", default_value = "/")]
    pub(super) base_path: String,
    /// serve the files below /static/ from this directory, if it has them
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) dev_static_dir: String,
    /// HTTP address of an nsqlookupd or of any node (may be given multiple times)
    #[arg(long = "lookupd-http-address")]
    pub(super) lookupds: Vec<String>,
    /// HTTP address of an nsqd or node that registers nowhere (may be given multiple times)
    #[arg(long = "nsqd-http-address")]
    pub(super) nsqds: Vec<String>,

    /// HTTP header in which a reverse proxy names the user
    #[arg(long, value_name = "string", default_value = "X-Forwarded-User")]
    pub(super) acl_http_header: String,
    /// user who may change things; without any, everybody may (may be given multiple times)
    #[arg(long = "admin-user")]
    pub(super) admin_users: Vec<String>,
    /// network whose requests to /config are answered, as CIDR; empty: all
    #[arg(long, value_name = "string", default_value = "127.0.0.1/8")]
    pub(super) allow_config_from_cidr: String,
    /// URL that each change is posted to, as JSON
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) notification_http_endpoint: String,

    /// timeout for connecting to a server
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    pub(super) http_client_connect_timeout: Duration,
    /// timeout for a request to a server
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = duration)]
    pub(super) http_client_request_timeout: Duration,
    /// do not verify the certificates of servers
    #[arg(long)]
    pub(super) http_client_tls_insecure_skip_verify: bool,
    /// PEM file with the CAs that are trusted for servers
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) http_client_tls_root_ca_file: String,
    /// PEM file with the client certificate for servers
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) http_client_tls_cert: String,
    /// PEM file with the private key of the client certificate
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) http_client_tls_key: String,

    /// URL of a Graphite server that has the nodes' statsd metrics
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) graphite_url: String,
    /// proxy Graphite's graphs instead of linking to them
    #[arg(long)]
    pub(super) proxy_graphite: bool,
    /// how statsd renames a counter, with %s for its name; empty: not at all
    #[arg(long, value_name = "string", default_value = "stats.counters.%s.count")]
    pub(super) statsd_counter_format: String,
    /// how statsd renames a gauge, with %s for its name; empty: not at all
    #[arg(long, value_name = "string", default_value = "stats.gauges.%s")]
    pub(super) statsd_gauge_format: String,
    /// -statsd-interval of the nodes
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = duration)]
    pub(super) statsd_interval: Duration,
    /// -statsd-prefix of the nodes
    #[arg(long, value_name = "string", default_value = "nsq.%s")]
    pub(super) statsd_prefix: String,

    /// path to a TOML file of clients and their permissions, for -http-auth
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) auth_file: String,
    /// require a secret; http = [...] in -auth-file grants the roles
    #[arg(long)]
    pub(super) http_auth: bool,
    #[command(flatten)]
    pub(super) secret: SecretFlag,

    /// `-allow-config-from-cidr`; `None`: everybody.
    #[arg(skip)]
    pub(super) config_network: Option<Network>,
    /// `-acl-http-header` as the name of one.
    #[arg(skip)]
    pub(super) user_header: Option<HeaderName>,
    /// How nodes and others are believed; `None`: as the system does.
    #[arg(skip)]
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// The files that `tls` is made of.
    #[arg(skip)]
    pub(super) tls_files: TlsFiles,
    /// The level of the log.
    #[arg(skip)]
    pub(super) live: Arc<Live>,
}

impl ServerOptions for NsqadminOptions {
    fn basics(&mut self) -> &mut Basics {
        &mut self.basics
    }

    fn live(&self) -> &Arc<Live> {
        &self.live
    }

    fn warnings(&self) -> Vec<&'static str> {
        let auth = auth_file_without_effect(&self.auth_file, self.http_auth);
        self.basics.warning().into_iter().chain(auth).collect()
    }

    fn check(&mut self) -> Result<(), String> {
        one_kind("nsqd-http-address", &self.nsqds, &self.lookupds)?;
        let lists = [("nsqd-http-address", &self.nsqds), ("lookupd-http-address", &self.lookupds)];
        for (flag, addresses) in lists {
            if let Some(bad) = addresses.iter().find(|address| !is_host_port(address)) {
                return Err(format!("--{flag} {bad:?} is not host:port"));
            }
        }
        validate_http_auth(&self.auth_file, self.http_auth)?;
        self.secret.check()?;
        self.base_path = base_path(&self.base_path)?;
        if !self.allow_config_from_cidr.is_empty() {
            let network = self.allow_config_from_cidr.parse();
            let network = network.map_err(|why| format!("--allow-config-from-cidr: {why}"))?;
            self.config_network = Some(network);
        }
        let header = self.acl_http_header.parse();
        self.user_header = Some(header.map_err(|_| {
            format!("--acl-http-header {:?} is not a valid header name", self.acl_http_header)
        })?);
        for (flag, url) in [
            ("graphite-url", &self.graphite_url),
            ("notification-http-endpoint", &self.notification_http_endpoint),
        ] {
            let is_url = url.starts_with("http://") || url.starts_with("https://");
            if !url.is_empty() && (!is_url || url.parse::<http::Uri>().is_err()) {
                return Err(format!("--{flag} {url:?} is not an http:// or https:// URL"));
            }
        }
        self.tls = self.read_tls()?;
        Ok(())
    }
}

impl NsqadminOptions {
    /// The default options, for a node that serves the pages itself, below `base_path`.
    pub(super) fn of_node(base_path: &str) -> Self {
        let base_path = ("base-path".to_owned(), base_path.to_owned());
        go_flags::values(&[base_path]).expect("the defaults are values of their flags")
    }

    fn read_tls(&mut self) -> Result<Option<Arc<ClientConfig>>, String> {
        let certificate = &self.http_client_tls_cert;
        let certificate =
            flag_or_variable("--http-client-tls-cert", certificate, "GRAPEVINE_TLS_CERT")?;
        let key = flag_or_variable(
            "--http-client-tls-key",
            &self.http_client_tls_key,
            "GRAPEVINE_TLS_KEY",
        )?;
        let ca = &self.http_client_tls_root_ca_file;
        let ca =
            flag_or_variable("--http-client-tls-root-ca-file", ca, "GRAPEVINE_TLS_ROOT_CA_FILE")?;
        let identity = match (&certificate, &key) {
            (None, None) => None,
            (Some((flag, path)), Some((key_flag, key_path))) => Some(Identity::read(
                PemFile { flag, path },
                PemFile { flag: key_flag, path: key_path },
            )?),
            _ => {
                return Err("--http-client-tls-cert and --http-client-tls-key must be given \
                            together"
                    .to_owned());
            }
        };
        let trusted = match (self.http_client_tls_insecure_skip_verify, &ca) {
            (true, _) => Trusted::All,
            (false, Some((flag, path))) => {
                Trusted::By(CaCertificates::read(PemFile { flag, path })?)
            }
            // Reading the system's certificates takes a while, and few nodes speak TLS.
            (false, None) if identity.is_none() => return Ok(None),
            (false, None) => Trusted::BySystem,
        };
        let cas = match &trusted {
            Trusted::By(cas) => Some(cas.clone()),
            Trusted::All | Trusted::BySystem => None,
        };
        self.tls_files = TlsFiles::new(identity.clone(), cas).with_mutual_tls(true);
        tls::client(trusted, identity, Versions::Both).map(Some)
    }

    /// `-dev-static-dir`, if it is given.
    pub(super) fn static_dir(&self) -> Option<PathBuf> {
        (!self.dev_static_dir.is_empty()).then(|| PathBuf::from(&self.dev_static_dir))
    }
}

/// The base path with a slash before each part and none at the end; empty for `/`.
fn base_path(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~".contains(c);
    if !text.chars().all(is_plain) {
        return Err(format!(
            "--base-path {text:?} has more than letters, digits, /, -, ., _ and ~"
        ));
    }
    let mut path = String::new();
    for part in text.split('/').filter(|part| !part.is_empty() && *part != ".") {
        if part == ".." {
            return Err(format!("--base-path {text:?} leads upwards"));
        }
        path.push('/');
        path.push_str(part);
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use grapevine_config::{Invocation, OptionsError};

    fn read(line: &str) -> Result<NsqadminOptions, String> {
        let words = shlex::split(line).unwrap();
        match NsqadminOptions::parse_like_go(words) {
            Ok(Invocation::Run(options, _)) => Ok(*options),
            Ok(other) => panic!("{line}: {other:?}"),
            Err(OptionsError::Fatal { reason, .. }) => Err(reason),
            Err(OptionsError::Usage(error)) => panic!("{line}: {error}"),
        }
    }

    #[test]
    fn a_base_path_begins_with_a_slash_and_ends_without() {
        for (text, path) in [("/", ""), ("", ""), ("adm/", "/adm"), ("//a/./b", "/a/b")] {
            assert_eq!(base_path(text).as_deref(), Ok(path), "{text}");
        }
        assert!(base_path("/a b").is_err() && base_path("/a/../b").is_err());
    }

    #[test]
    fn a_file_has_the_official_keys_and_flags_win() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("nsqadmin.cfg");
        let text = "nsqlookupd_http_addresses = [\"a:1\", \"b:1\"]\nadmin_users = [\"ann\"]\n\
            statsd_interval = \"10s\"\nbase_path = \"/file\"\n";
        std::fs::write(&file, text).unwrap();
        let options = read(&format!("-config={file:?} -base-path=/flag")).unwrap();
        assert_eq!(
            (options.lookupds.len(), options.admin_users.as_slice()),
            (2, &["ann".into()][..])
        );
        assert_eq!(options.statsd_interval, Duration::from_secs(10));
        assert_eq!(options.base_path, "/flag");
    }

    #[test]
    fn what_makes_no_sense_is_named() {
        let node = "-nsqd-http-address=a:1";
        for (line, named) in [
            (String::new(), "lookupd-http-address"),
            (format!("{node} -lookupd-http-address=a:1"), "not both"),
            ("-nsqd-http-address=http://a:1".to_owned(), "nsqd-http-address"),
            (format!("{node} -allow-config-from-cidr=x"), "allow-config-from-cidr"),
            (format!("{node} -http-client-tls-cert=x"), "http-client-tls-key"),
            (format!("{node} -graphite-url=x"), "graphite-url"),
            (format!("{node} -notification-http-endpoint=ftp://x"), "notification-http-endpoint"),
            (format!("{node} -acl-http-header=a:b"), "acl-http-header"),
            (format!("{node} -http-auth"), "--http-auth needs --auth-file"),
        ] {
            let why = read(&line).unwrap_err();
            assert!(why.contains(named), "{line}: {why}");
        }
    }
}
