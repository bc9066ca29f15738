//! The file of `-auth-file`: clients by their secrets, in TOML.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use data_encoding::HEXLOWER_PERMISSIVE;
use grapevine_config::{line, toml_error};
use grapevine_http::Need;
use grapevine_protocol::{AuthGrant, Authorization, Verb};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::de::{Deserialize, Deserializer, Error as _};
use toml::Spanned;

use super::{BadGrant, Permissions, Roles};

/// Maximum size: 16 MiB, some 50,000 clients. A larger file is a mistake, such as a log.
pub(crate) const AUTH_FILE_BYTES_MAX: u64 = 16 << 20;

/// SHA-256 of a secret. The secret itself is not kept. The duration of a lookup reveals nothing
/// about the secret.
#[derive(Clone, Copy, Debug, Eq)]
pub struct Digest([u8; SHA256_OUTPUT_LEN]);

/// The clients of an auth file, by secret.
#[derive(Debug, Default)]
pub(crate) struct AuthClients {
    by_secret: HashMap<Digest, Client>,
    /// Roles that every HTTP request has, even without a secret.
    everyone: Roles,
}

/// A client of an auth file.
#[derive(Clone, Debug)]
pub struct Client {
    /// Permissions over TCP.
    pub permissions: Arc<Permissions>,
    /// The client's `http`; without it, the client may publish to the same topics as over TCP.
    roles: Option<Roles>,
    /// Name shown to people: the identity, or the client's number in the file.
    pub name: Arc<str>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    client: Vec<Spanned<Entry>>,
    everyone: Option<Spanned<Everyone>>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Everyone {
    http: Vec<String>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    secret: Option<Secret>,
    secret_sha256: Option<SecretDigest>,
    #[serde(default)]
    identity: String,
    #[serde(default)]
    identity_url: String,
    http: Option<Vec<String>>,
    #[serde(default)]
    permit: Vec<PermitEntry>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct PermitEntry {
    topic: String,
    channels: Vec<String>,
    permissions: Vec<String>,
}

struct Secret(Digest);

struct SecretDigest(Digest);

impl AuthClients {
    /// Reads the file's text.
    ///
    /// # Errors
    ///
    /// One line that says what is wrong and where. The line contains no secret.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let document: Document = toml::from_str(text).map_err(|error| toml_error(text, &error))?;
        if document.client.is_empty() {
            // A file that is just being written can also look like this.
            return Err("the file has no [[client]]".to_owned());
        }
        let everyone = document.everyone.map(|everyone| {
            let line = line(text, everyone.span().start);
            let roles = Roles::parse(&everyone.get_ref().http);
            roles.map_err(|reason| format!("line {line}: everyone: {reason}"))
        });
        let everyone = everyone.transpose()?;
        let mut by_secret = HashMap::new();
        for (index, entry) in document.client.into_iter().enumerate() {
            // Finding the line of each client would take quadratic time.
            let start = entry.span().start;
            let in_client = |reason: &str| {
                format!("line {}: client {}: {reason}", line(text, start), index + 1)
            };
            let entry = entry.into_inner();
            let secret = entry.digest().map_err(in_client)?;
            let roles = entry.http.as_deref().map(Roles::parse).transpose();
            let roles = roles.map_err(|reason| in_client(&reason))?;
            let permissions = entry.permissions().map_err(|bad| in_client(&bad.to_string()))?;
            let name = match permissions.identity.is_empty() {
                true => format!("client {}", index + 1).into(),
                false => permissions.identity.as_str().into(),
            };
            let client = Client { permissions: Arc::new(permissions), roles, name };
            if by_secret.insert(secret, client).is_some() {
                return Err(in_client("an earlier client has the same secret"));
            }
        }
        Ok(Self { by_secret, everyone: everyone.unwrap_or_default() })
    }

    /// The client with this secret.
    pub(crate) fn find(&self, secret: &[u8]) -> Option<&Client> {
        self.by_secret.get(&Digest::of(secret))
    }

    /// Roles of a request without a secret.
    pub(crate) const fn everyone(&self) -> Roles {
        self.everyone
    }

    /// The digests of all secrets that begin with this byte.
    pub(crate) fn digests(&self, first: u8) -> Vec<Digest> {
        self.by_secret.keys().filter(|digest| digest.0[0] == first).copied().collect()
    }

    /// Number of clients.
    pub(crate) fn len(&self) -> usize {
        self.by_secret.len()
    }
}

impl Client {
    /// Whether the client may send an HTTP request with this need.
    ///
    /// `topic` comes from the query of a publish; without one, the handler refuses the request.
    /// Every client may find producers, because consumers must.
    pub fn allow(&self, need: Need, topic: Option<&str>) -> bool {
        match (need, self.roles) {
            (Need::Discovery, _) => true,
            (Need::Publish, None) => {
                topic.is_none_or(|topic| self.permissions.allow(Verb::Pub, topic, ""))
            }
            (_, roles) => roles.unwrap_or_default().allow(need),
        }
    }
}

impl Digest {
    /// The bytes of the digest.
    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Hashes a secret.
    pub fn of(secret: &[u8]) -> Self {
        let mut bytes = [0; SHA256_OUTPUT_LEN];
        bytes.copy_from_slice(digest(&SHA256, secret).as_ref());
        Self(bytes)
    }
}

/// Compares in constant time, so that the duration does not show how similar two digests are.
impl PartialEq for Digest {
    fn eq(&self, other: &Self) -> bool {
        let pairs = self.0.iter().zip(&other.0);
        std::hint::black_box(pairs.fold(0, |difference, (a, b)| difference | (a ^ b))) == 0
    }
}

impl Hash for Digest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl Entry {
    fn digest(&self) -> Result<Digest, &'static str> {
        match (&self.secret, &self.secret_sha256) {
            (Some(Secret(digest)), None) | (None, Some(SecretDigest(digest))) => Ok(*digest),
            (None, None) => Err("secret or secret_sha256 is required"),
            (Some(_), Some(_)) => Err("secret and secret_sha256 cannot both be set"),
        }
    }

    fn permissions(self) -> Result<Permissions, BadGrant> {
        let authorization = |entry: PermitEntry| Authorization {
            topic: entry.topic,
            channels: entry.channels,
            permissions: entry.permissions,
        };
        Permissions::new(&AuthGrant {
            identity: self.identity,
            identity_url: self.identity_url,
            authorizations: self.permit.into_iter().map(authorization).collect(),
        })
    }
}

/// Written by hand: a derived implementation would quote the secret in its errors.
impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) if !text.is_empty() => Ok(Self(Digest::of(text.as_bytes()))),
            _ => Err(D::Error::custom("secret must be a non-empty string")),
        }
    }
}

impl<'de> Deserialize<'de> for SecretDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let digest = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => from_hex(&text),
            _ => None,
        };
        digest
            .map(Self)
            .ok_or_else(|| D::Error::custom("secret_sha256 must be 64 hexadecimal digits"))
    }
}

fn from_hex(text: &str) -> Option<Digest> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok().map(Digest)
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::Verb;

    use super::*;

    const FILE: &str = r#"
        [[client]]
        secret = "s3cret"
        identity = "joe"
        identity_url = "http://joe.example"
        [[client.permit]]
        topic = "^orders"
        channels = [".*"]
        permissions = ["subscribe", "publish"]

        [[client]]
        # echo -n hidden | sha256sum
        secret_sha256 = "E564B4081D7A9EA4B00DADA53BDAE70C99B87B6FCE869F0C3DD4D2BFA1E53E1C"
    "#;

    fn refused(text: &str) -> String {
        let reason = AuthClients::parse(text).unwrap_err();
        assert!(!reason.contains('\n'), "{reason}");
        assert!(!reason.contains("s3cret") && !reason.contains("4711"), "{reason}");
        reason
    }

    #[test]
    fn a_client_is_found_by_its_secret_or_the_digest_of_it() {
        let clients = AuthClients::parse(FILE).unwrap();
        let joe = &clients.find(b"s3cret").unwrap().permissions;
        assert_eq!((&*joe.identity, &*joe.identity_url), ("joe", "http://joe.example"));
        assert!(joe.allow(Verb::Pub, "orders", "") && !joe.allow(Verb::Pub, "other", ""));
        let hidden = clients.find(b"hidden").unwrap();
        assert!(hidden.permissions.is_empty());
        assert_eq!(&*hidden.name, "client 2");
        assert!(clients.find(b"s3cre").is_none() && clients.find(b"").is_none());
        assert_eq!(clients.len(), 2);
    }

    #[test]
    fn without_http_a_client_publishes_where_it_may_over_tcp_and_finds_producers() {
        let clients = AuthClients::parse(FILE).unwrap();
        let joe = clients.find(b"s3cret").unwrap();
        assert!(joe.allow(Need::Publish, Some("orders")) && joe.allow(Need::Discovery, None));
        assert!(joe.allow(Need::Publish, None), "the handler says that the topic is missing");
        assert!(!joe.allow(Need::Publish, Some("other")));
        assert!(!joe.allow(Need::Read, None) && !joe.allow(Need::Admin, None));
        assert_eq!(clients.everyone(), Roles::default());
    }

    #[test]
    fn http_says_what_a_client_may_do_instead() {
        let text = FILE.replace("identity = ", "http = [\"read\"]\nidentity = ");
        let text = format!("{text}\n[everyone]\nhttp = [\"lookup\"]\n");
        let clients = AuthClients::parse(&text).unwrap();
        let joe = clients.find(b"s3cret").unwrap();
        assert!(joe.allow(Need::Read, None) && !joe.allow(Need::Publish, Some("orders")));
        assert!(clients.everyone().allow(Need::Discovery) && !clients.everyone().allow(Need::Read));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_place_and_without_the_secret() {
        let client = "[[client]]\nsecret = \"s3cret\"\n";
        let permit = "[[client.permit]]\ntopic = \"t\"\nchannels = []\n";
        let cases = [
            (String::new(), "has no [[client]]"),
            ("[[client]]\nsecret = \"s3cret\n".to_owned(), "line 2: "),
            (format!("{client}[[client]]\nidentity = \"a\"\n"), "client 2: secret or "),
            (format!("{client}secret_sha256 = \"{}\"\n", "0".repeat(64)), "client 1: secret and"),
            (format!("{client}{client}"), "line 3: client 2: an earlier client"),
            (format!("{client}secrets = 1\n"), "line 3: unknown key secrets"),
            (format!("{client}identity = 1\n"), "line 3: "),
            (format!("ttl = 5\n{client}"), "line 1: unknown key ttl"),
            (format!("{client}http = [\"root\"]\n"), "line 1: client 1: unknown role \"root\""),
            (format!("{client}http = \"read\"\n"), "line 3: "),
            (
                format!("{client}[everyone]\nhttp = [\"all\"]\n"),
                "line 3: everyone: unknown role \"all\"",
            ),
            (format!("{client}[everyone]\n"), "the key http is missing"),
            ("[[client]]\nsecret = 4711\n".to_owned(), "line 2: secret must be"),
            ("[[client]]\nsecret = \"\"\n".to_owned(), "line 2: secret must be"),
            ("[[client]]\nsecret_sha256 = \"4711\"\n".to_owned(), "line 2: secret_sha256 must"),
            (format!("{client}{permit}"), "the key permissions is missing"),
            (
                format!("{client}{permit}permissions = [\"all\"]\n"),
                "client 1: unknown permission \"all\"",
            ),
        ];
        for (text, part) in cases {
            let reason = refused(&text);
            assert!(reason.contains(part), "{reason}\nwanted: {part}");
        }
        let digits = format!("[[client]]\nsecret_sha256 = \"{}\"\n", "0".repeat(63));
        assert!(refused(&digits).contains("64 hexadecimal digits"));
        let pattern = FILE.replace("^orders", "^(orders");
        assert!(refused(&pattern).contains("client 1: pattern \"^(orders\": unclosed group"));
    }
}
