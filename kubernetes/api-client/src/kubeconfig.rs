//! Clients from kubeconfig files, as kubectl and kubeadm write them.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use crate::{Client, Error, Token, Trust};
use schema::ObjectExt;

/// Which server a file's current context is about, and how both sides prove who they are.
pub struct Kubeconfig {
    pub server: String,
    pub trust: Trust,
    /// `insecure-skip-tls-verify`. A [`Client`] does not do that.
    pub trusts_anyone: bool,
    pub token: Option<Token>,
}

fn fault(path: &Path) -> impl Fn(String) -> Error {
    move |reason| Error::Config(format!("kubeconfig {}: {reason}", path.display()))
}

fn with_file<T>(path: &Path, read: impl Fn(&Value, &Path) -> Result<T, String>) -> Result<T, Error> {
    let bad = fault(path);
    let text = std::fs::read_to_string(path).map_err(|error| bad(error.to_string()))?;
    let config: Value = serde_saphyr::from_str(&text).map_err(|error| bad(error.to_string()))?;
    read(&config, path.parent().unwrap_or(Path::new("."))).map_err(bad)
}

impl Kubeconfig {
    pub fn read(path: &Path) -> Result<Self, Error> {
        with_file(path, read)
    }

    fn connect(self) -> Result<Client, String> {
        if self.trusts_anyone {
            return Err("insecure-skip-tls-verify is not supported; give certificate-authority".into());
        }
        Client::connect(&self.server, &self.trust, self.token).map_err(|error| error.to_string())
    }
}

impl Client {
    /// By the file's current context.
    pub fn from_kubeconfig(path: &Path) -> Result<Self, Error> {
        Kubeconfig::read(path)?.connect().map_err(fault(path))
    }
}

fn read(config: &Value, folder: &Path) -> Result<Kubeconfig, String> {
    let named = |list: &str, part: &str, name: &str| {
        let found = config.items(list).iter().find(|entry| entry["name"] == name);
        found.map(|entry| entry[part].clone()).ok_or_else(|| format!("{part} {name:?} is missing"))
    };
    let current = match config.text("/current-context") {
        "" => return Err("current-context is not set".into()),
        name => name,
    };
    let context = named("/contexts", "context", current)?;
    let cluster = named("/clusters", "cluster", context.text("/cluster"))?;
    let user = match context.text("/user") {
        "" => Value::Null,
        name => named("/users", "user", name)?,
    };
    let trusts_anyone = cluster["insecure-skip-tls-verify"] == true;
    let User { identity, token } = User::read(&user, folder)?;
    let trust = Trust { authorities: pem(folder, &cluster, "certificate-authority")?, identity };
    Ok(Kubeconfig { server: cluster.text("/server").to_owned(), trust, trusts_anyone, token })
}

/// How a client proves who it is.
pub struct User {
    /// Certificates and key, in PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    pub token: Option<Token>,
}

impl User {
    /// All of a file with their names; that of the current context again at the end, as `*`.
    pub fn all(path: &Path) -> Result<Vec<(String, User)>, Error> {
        with_file(path, |config, folder| {
            let context = config.items("/contexts").iter().find(|entry| entry["name"] == config["current-context"]);
            let users = config.items("/users").iter().map(|entry| (entry.text("/name"), &entry["user"]));
            let current = users.clone().find(|(name, _)| context.is_some_and(|it| it["context"]["user"] == *name));
            let users = users.chain(current.map(|(_, user)| ("*", user)));
            users.map(|(name, user)| Ok((name.to_owned(), User::read(user, folder)?))).collect()
        })
    }

    fn read(user: &Value, folder: &Path) -> Result<User, String> {
        for method in ["exec", "auth-provider", "username"] {
            if !user[method].is_null() {
                return Err(format!("users with {method:?} are not supported; use a certificate or a token"));
            }
        }
        let identity = match (pem(folder, user, "client-certificate")?, pem(folder, user, "client-key")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return Err("client-certificate and client-key belong together".into()),
        };
        let token = match (user["token"].as_str(), user["tokenFile"].as_str()) {
            (_, Some(file)) => Some(Token::file(folder.join(file))),
            (Some(token), None) => Some(Token::Fixed(token.to_owned())),
            (None, None) => None,
        };
        Ok(User { identity, token })
    }
}

fn pem(folder: &Path, place: &Value, field: &str) -> Result<Option<Vec<u8>>, String> {
    if let Some(data) = place[format!("{field}-data")].as_str() {
        return BASE64_STANDARD.decode(data).map(Some).map_err(|error| format!("{field}-data: {error}"));
    }
    let Some(file) = place[field].as_str().filter(|file| !file.is_empty()) else { return Ok(None) };
    std::fs::read(folder.join(file)).map(Some).map_err(|error| format!("{field} {file}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn faults_are_named() {
        let folder = Path::new("/nowhere");
        let fault = |config: Value| read(&config, folder).and_then(Kubeconfig::connect).err().unwrap_or_default();
        assert_eq!(fault(json!({})), "current-context is not set");
        assert_eq!(fault(json!({"current-context": "a"})), "context \"a\" is missing");
        let mut config = json!({
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": "https://10.0.0.1:6443"}}],
            "users": [{"name": "u", "user": {"token": "t"}}],
        });
        assert_eq!(fault(config.clone()), "");
        config["users"][0]["user"] = json!({"client-certificate": "a.crt"});
        assert!(fault(config.clone()).starts_with("client-certificate a.crt: No such file"));
        config["users"][0]["user"] = json!({"exec": {"command": "aws"}});
        assert!(fault(config.clone()).starts_with("users with \"exec\" are not supported"));
        config["users"][0]["user"] = json!({});
        config["clusters"][0]["cluster"]["server"] = "10.0.0.1:6443".into();
        assert!(fault(config).contains("is no http:// or https:// address"));
    }
}
