//! The host names and origins that browsers may use with the HTTP API. `http/guard.rs` enforces them.

use std::net::Ipv6Addr;

use super::problem::{Problem, SettingsError};
use super::source::Partial;

/// The additional host names and origins that the HTTP API accepts from browsers. Both lists are empty by default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HttpSettings {
    /// Host names by which requests may address the node, besides `localhost` and IP addresses.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may use the API, as browsers write them in the `Origin` header.
    pub allowed_origins: Vec<String>,
}

impl HttpSettings {
    pub(super) fn read(partial: &Partial) -> Result<HttpSettings, SettingsError> {
        let hosts = "list each host name in full, without a scheme, port or wildcard, such as db.example.com";
        let origins = "list each origin in full, without a path or wildcard, such as https://shop.example.com or \
                       http://localhost:3000";
        Ok(HttpSettings {
            allowed_hosts: list(partial, "allowed_hosts", host, hosts)?,
            allowed_origins: list(partial, "allowed_origins", origin, origins)?,
        })
    }
}

/// Reads a setting whose entries are separated by commas. `parse` gets each entry in lower case.
fn list(
    partial: &Partial,
    name: &'static str,
    parse: fn(&str) -> Option<String>,
    advice: &str,
) -> Result<Vec<String>, SettingsError> {
    let mut all = Vec::new();
    let entries = partial.text(name)?.split(',').map(str::trim);
    for entry in entries.filter(|it| !it.is_empty()) {
        let Some(parsed) = parse(&entry.to_ascii_lowercase()) else {
            let problem = Problem::new(name, format!("`{entry}` is not valid"), advice);
            return Err(problem.at(partial.place(name)).into());
        };
        all.push(parsed);
    }
    Ok(all)
}

fn host(text: &str) -> Option<String> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    text.split('.').all(is_label).then(|| text.to_owned())
}

/// Returns an origin as browsers send it: without a final slash, and without the scheme's default port.
fn origin(text: &str) -> Option<String> {
    let (scheme, server) = text.strip_suffix('/').unwrap_or(text).split_once("://")?;
    let default_port: u16 = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    let (name, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (server, default_port),
    };
    let name = match name.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => format!("[{}]", address.parse::<Ipv6Addr>().ok()?),
        None => host(name)?,
    };
    Some(match port == default_port {
        true => format!("{scheme}://{name}"),
        false => format!("{scheme}://{name}:{port}"),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn http_settings_are_empty_by_default_and_normalized() {
        let read =
            |partial: Partial| HttpSettings::read(&partial.over(Partial::defaults())).unwrap();
        assert_eq!(read(Partial::default()), HttpSettings::default());
        let text = "allowed_hosts = ['DB.example']\n\
                    allowed_origins = ['https://Shop.example:443/', 'http://[::1]', 'http://localhost:3000']";
        let settings = read(Partial::file_text(Path::new("node.toml"), text).unwrap());
        assert_eq!(settings.allowed_hosts, ["db.example"]);
        let expected = [
            "https://shop.example",
            "http://[::1]",
            "http://localhost:3000",
        ];
        assert_eq!(settings.allowed_origins, expected);
    }

    #[test]
    fn http_settings_reject_entries_that_could_never_match() {
        for (name, value) in [
            ("allowed_hosts", "*"),
            ("allowed_hosts", ".example"),
            ("allowed_hosts", "db.example:9464"),
            ("allowed_hosts", "https://db.example"),
            ("allowed_origins", "*"),
            ("allowed_origins", "null"),
            ("allowed_origins", "shop.example"),
            ("allowed_origins", "https://*.example"),
            ("allowed_origins", "https://shop.example/cart"),
            ("allowed_origins", "https://shop.example:http"),
        ] {
            let flags = Partial::flags([(name, value.to_owned())]).unwrap();
            let error = HttpSettings::read(&flags.over(Partial::defaults())).unwrap_err();
            let expected = format!("`{value}` is not valid");
            assert!(error.to_string().contains(&expected), "{error}");
        }
    }
}
