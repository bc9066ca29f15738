//! Failures that come from TLS or authentication: the server runs, and waiting does not help.

/// What keeps a client out of a running server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Denial {
    /// The server requires TLS, and the client has not asked for it.
    TlsRequired,
    /// The client requires TLS, and the server has none.
    NoTls,
    /// The server's certificate is for other names than the one that was dialled.
    WrongName,
    /// The server's certificate has expired, or is not valid yet.
    ServerExpired,
    /// The client finds another fault with the server's certificate, usually its issuer.
    UntrustedServer,
    /// The server requires a client certificate, and has got none.
    NoCertificate,
    /// The server does not accept the client's certificate.
    RejectedCertificate,
    /// The server requires a secret, and has got none.
    NoSecret,
    /// The server does not know the secret.
    UnknownSecret,
    /// The secret lacks a role for an HTTP request.
    MissingRole,
    /// The secret lacks a permit for a TCP command.
    MissingPermit,
    /// The server requires a secret, and gets none because it has merely registered.
    NoMember,
}

/// The words of rustls, of servers and of the client library for each denial. The first match
/// counts.
const SIGNS: [(&str, Denial); 22] = [
    ("(TLS required)", Denial::TlsRequired),
    ("the server offers no TLS", Denial::NoTls),
    ("certificate not valid for name", Denial::WrongName),
    ("invalid peer certificate: NotValidForName", Denial::WrongName),
    ("invalid peer certificate: Expired", Denial::ServerExpired),
    ("invalid peer certificate: NotValidYet", Denial::ServerExpired),
    ("invalid peer certificate", Denial::UntrustedServer),
    ("alert: CertificateRequired", Denial::NoCertificate),
    ("alert: Certificate", Denial::RejectedCertificate),
    ("alert: BadCertificate", Denial::RejectedCertificate),
    ("alert: UnsupportedCertificate", Denial::RejectedCertificate),
    ("alert: UnknownCA", Denial::RejectedCertificate),
    ("alert: DecryptError", Denial::RejectedCertificate),
    ("alert: AccessDenied", Denial::RejectedCertificate),
    ("UNAUTHORIZED: send a secret", Denial::NoSecret),
    ("auth_secret is missing", Denial::NoSecret),
    ("E_AUTH_FIRST", Denial::NoSecret),
    ("UNAUTHORIZED: the secret is not known", Denial::UnknownSecret),
    ("E_AUTH_FAILED", Denial::UnknownSecret),
    ("FORBIDDEN: this needs", Denial::MissingRole),
    ("E_UNAUTHORIZED", Denial::MissingPermit),
    ("only members of the cluster get one", Denial::NoMember),
];

impl Denial {
    /// The denial that the text of an error reports, if any. Errors are read as text because they
    /// come over HTTP, over TCP and in the reports of other nodes, and are joined on their way.
    pub fn of(error: &str) -> Option<Self> {
        SIGNS.iter().find(|(sign, _)| error.contains(sign)).map(|(_, denial)| *denial)
    }

    /// What an operator can do if one node denies what others allow.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::TlsRequired
            | Self::NoTls
            | Self::WrongName
            | Self::ServerExpired
            | Self::UntrustedServer => {
                "Give the node a valid certificate for its broadcast address, from a CA that its \
                 clients trust."
            }
            Self::NoCertificate | Self::RejectedCertificate => {
                "Connect with a client certificate from the CA in the node's tls_root_ca_file. \
                 The certificate must allow the usage clientAuth."
            }
            Self::NoSecret | Self::UnknownSecret | Self::MissingRole | Self::MissingPermit => {
                "Use a secret that has the role read in the node's auth_file."
            }
            Self::NoMember => {
                "The server is only registered for lookups, so it is sent no secret. Let it join \
                 the cluster by gossip, or stop it."
            }
        }
    }
}
