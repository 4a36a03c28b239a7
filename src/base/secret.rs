//! A string type that cannot be printed by accident, and heuristics that detect secrets in other text.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quorate_core::definition::address::{AddressCredentials, AddressParts};
use quorate_core::definition::spec::REDACTED;

/// A value is treated as a secret if its name contains one of these.
const NAME_PARTS: [&str; 11] = [
    "access_key",
    "api_key",
    "apikey",
    "conn_str",
    "encrypt",
    "passphrase",
    "passw",
    "private_key",
    "secret",
    "token",
    "webhook",
];

/// Environment variables with these suffixes are secrets, even if the configuration does not use them. `PASS` and `PWD`
/// alone would also match `GIT_ASKPASS` and `OLDPWD`.
const VARIABLE_SUFFIXES: [&str; 10] =
    ["TOKEN", "SECRET", "PASSWORD", "PASSWD", "KEY", "_AUTH", "CREDENTIALS", "_PASS", "_PWD", "SSHPASS"];
/// The prefix of Terraform registry tokens, which are also secrets.
const VARIABLE_PREFIX: &str = "TF_TOKEN_";

/// A token, a password, or an address that contains one.
///
/// The type implements neither `Display` nor `Serialize`, and `Debug` redacts it, so every use has to call
/// [`Self::expose`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretString(String);

impl SecretString {
    /// Returns the secret, for the program or server that needs it. Never put it in a message.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the secret mutably, for rendering its templates.
    pub fn expose_mut(&mut self) -> &mut String {
        &mut self.0
    }

    /// Whether there is no secret.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<String> for SecretString {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for SecretString {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// Whether a key or an environment variable of this name holds a secret, and not just the path of one.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_");
    NAME_PARTS.iter().any(|part| name.contains(part)) && !name.ends_with("_file") && !name.ends_with("_path")
}

/// Whether an environment variable that the configuration does not mention has a secret name. Stricter than
/// [`is_secret_name`], which would also match the `WEBHOOK_SERVICE_HOST` that Kubernetes sets.
pub fn is_secret_variable(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    VARIABLE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) || name.starts_with(VARIABLE_PREFIX)
}

/// Whether a string is or ends with a PEM block, a `quorate keygen` key, or a Quorate or Vault token. Users sometimes
/// put these where a file path is expected.
pub fn looks_like_secret(text: &str) -> bool {
    /// 32 bytes in base64, without the `=` at the end.
    const KEY_LENGTH: usize = 43;
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let text = text.trim();
    let is_key =
        text.strip_suffix('=').is_some_and(|key| key.bytes().rev().take_while(is_base64).count() >= KEY_LENGTH);
    let last_segment = text.rsplit('/').next().unwrap_or_default();
    let is_token =
        ["qrt_", "hvs.", "hvb."].iter().any(|prefix| last_segment.starts_with(prefix)) && last_segment.len() >= 28;
    is_key || is_token || text.contains("-----BEGIN ")
}

/// Whether a command line seems to contain a secret: `--token=..`, `--password ..`, `Bearer ..`, an address with a password.
/// An argument may be a script for a shell. A variable or a path only refers to a secret.
pub fn has_secret_argument(arguments: &[String]) -> bool {
    let words = arguments.iter().flat_map(|argument| argument.split_whitespace());
    let words: Vec<&str> = words.map(|word| word.trim_matches(['"', '\''])).collect();
    let is_literal =
        |value: &str| !value.is_empty() && !value.starts_with(['-', '/', '.', '@']) && !value.contains(['$', '`']);
    let is_secret = |word: &&str| match word.split_once("://") {
        Some((_, after_scheme)) => {
            let user = after_scheme.split('/').next().and_then(|authority| AddressParts::split(authority).userinfo);
            let password = user.and_then(|user| user.split_once(':'));
            let mut parameters =
                after_scheme.split(['?', '&']).skip(1).filter_map(|parameter| parameter.split_once('='));
            password.is_some_and(|(_, it)| is_literal(it))
                || parameters.any(|(name, it)| is_secret_name(name) && is_literal(it))
        }
        None => {
            looks_like_secret(word)
                || word.split_once('=').is_some_and(|(name, it)| is_secret_name(name) && is_literal(it))
        }
    };
    let precedes_secret = |word: &str, next: &str| match word {
        "Bearer" | "Basic" => true,
        "-u" | "--user" => {
            next.contains(':') && !next.starts_with(|first: char| first == '+' || first.is_ascii_digit())
        }
        _ => (word.starts_with('-') || word.ends_with(':')) && !word.contains('=') && is_secret_name(word),
    };
    arguments.iter().any(|argument| looks_like_secret(argument))
        || words.iter().any(is_secret)
        || words.windows(2).any(|pair| precedes_secret(pair[0], pair[1]) && is_literal(pair[1]))
}

/// Strips the user, password, query and fragment from an address, for use in messages. Accepts invalid URLs.
pub fn without_credentials(address: &str) -> String {
    let AddressParts { scheme, userinfo, location, .. } = AddressParts::split(address);
    match userinfo {
        // The path of a socket may contain `@`.
        Some(_) if scheme == "unix://" => address.split(['?', '#']).next().unwrap_or_default().to_owned(),
        // The input is either a password that contains `?` or a query that contains `@`, so either side may be the
        // secret.
        Some(userinfo) if userinfo.contains(['?', '#']) => format!("{scheme}{REDACTED}"),
        _ => format!("{scheme}{location}"),
    }
}

/// Returns the strings to search for when redacting an address's credentials from program output, including re-escaped
/// forms. `is_secret` selects query parameters by name.
pub fn credential_patterns(address: &str, is_secret: fn(&str) -> bool) -> Vec<String> {
    /// A shorter user or parameter may be a common word, so it is matched together with its delimiter.
    const TOKEN_MIN: usize = 12;
    /// The characters that Go escapes in a query string.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let AddressCredentials { user, mut parameters } = AddressCredentials::find(address);
    parameters.retain(|it| address[..it.start - 1].rsplit(['?', '&']).next().is_some_and(is_secret));
    let mut secrets = Vec::new();
    if let Some(range) = user {
        let (name, password) = address[range.clone()].split_once(':').unwrap_or((&address[range.clone()], ""));
        secrets.push(if password.is_empty() { &address[range.start..=range.end] } else { password });
        secrets.extend((name.len() >= TOKEN_MIN).then_some(name));
    }
    secrets.extend(parameters.into_iter().map(|it| &address[it.start - usize::from(it.len() < TOKEN_MIN)..it.end]));
    let encodings = |text: &str| {
        let decoded = percent_decode_str(text).decode_utf8_lossy().into_owned();
        let escaped = utf8_percent_encode(&decoded, ESCAPED).to_string();
        [text.to_owned(), escaped.replace("%2B", "+"), escaped, decoded]
    };
    secrets.into_iter().flat_map(encodings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_secrets_in_arguments_are_distinguished_from_references() {
        let has = |line: &str| has_secret_argument(&line.split('|').map(str::to_owned).collect::<Vec<_>>());
        for line in [
            "--password|hunter2",
            "--api-key=abc",
            "-c|TOKEN=abc push",
            "-H|Authorization: Bearer abc",
            "-H|X-Auth-Token: abc",
            "-u|admin:pw",
            "https://a:pw@lb.test/x",
            "https://lb.test/?token=abc",
        ] {
            assert!(has(line), "{line}");
        }
        for line in [
            "--token-file|t",
            "--password|/run/pw",
            "-c|push --token \"$TOKEN\"",
            "--token=$T|now",
            "rotate-secrets|now",
            "ssh://git@lb.test/x",
            "-u|1000:1000",
            "--password-stdin|--quiet",
        ] {
            assert!(!has(line), "{line}");
        }
    }

    #[test]
    fn an_address_is_shown_without_its_credentials() {
        for (address, shown) in [
            ("http://me:hunter2@consul:8500", "http://consul:8500"),
            ("htp://me:p@ss/word@consul:99999", "htp://consul:99999"),
            ("me:a://b@consul", "consul"),
            ("unix:///run/consul@1.sock", "unix:///run/consul@1.sock"),
            ("consul:8500", "consul:8500"),
            ("http://consul:8500/?token=hunter2", "http://consul:8500/"),
            ("me:pw@consul#hunter2", "consul"),
            ("consul?to=http://hunter2", "consul"),
            ("http://consul/?token=hunter@2", "http://(sensitive value)"),
        ] {
            assert_eq!(without_credentials(address), shown);
        }
    }

    #[test]
    fn url_credentials_are_found_in_encoded_and_decoded_form() {
        let secrets = credential_patterns(
            "postgres://me:p%40ss@db/?password=a/long/password&application=production-east",
            is_secret_name,
        );
        let secrets: std::collections::BTreeSet<&str> = secrets.iter().map(String::as_str).collect();
        assert_eq!(secrets, ["p%40ss", "p@ss", "a/long/password", "a%2Flong%2Fpassword"].into());
    }

    #[test]
    fn a_nested_secret_is_redacted_in_debug_output() {
        let held = vec![("token", Some(SecretString::from("hunter2")))];
        assert_eq!(format!("{held:?}"), "[(\"token\", Some((sensitive value)))]");
        assert_eq!(held[0].1.as_ref().map(SecretString::expose), Some("hunter2"));
    }

    #[test]
    fn secrets_are_distinguished_from_names_and_paths() {
        for name in ["token", "AWS_SECRET_ACCESS_KEY", "db-password", "webhook"] {
            assert!(is_secret_name(name), "{name}");
        }
        for name in ["encrypt_file", "vault_agent_token_file", "region", "key"] {
            assert!(!is_secret_name(name), "{name}");
        }
        let key = "AAECAwQFBgcICQoLDA0ODx/REhMUFRYXGBkaGxwdHh8=";
        for text in [key, &format!("/srv/{key}"), "qrt_0123456789abcdef0123456789", "/srv/-----BEGIN X-----\nab"] {
            assert!(looks_like_secret(text), "{text}");
        }
        for text in
            ["", "/etc/quorate/gossip.key", "qrt_token.txt", "a=", "/var/lib/quorate/keys/of/the/cluster/edge/gossip"]
        {
            assert!(!looks_like_secret(text), "{text}");
        }
    }
}
