//! Finds credentials in addresses, such as `git::https://user:PASSWORD@host/repo` or `?private_token=TOKEN`.
//!
//! A URL parser cannot do this, because the address may be invalid. [`AddressParts`] separates everything that could be
//! a credential. [`AddressCredentials`] finds only the likely ones, so that a module source stays readable.

use std::ops::Range;

use super::spec::REDACTED;

/// Query parameters that select what to download. Any other parameter may be a credential.
const PUBLIC_PARAMETERS: [&str; 13] = [
    "archive",
    "at",
    "aws_profile",
    "checksum",
    "depth",
    "digest",
    "format",
    "path",
    "ref",
    "region",
    "rev",
    "sha",
    "tag",
];

/// Redacts the credentials of every address in `text`. Use this wherever a module source is displayed.
pub fn redact_credentials(text: &str) -> String {
    let redact_word = |word: &str| {
        let address = word.trim_end().trim_end_matches(['"', '\'', ':', ',', '.']);
        let mut redacted = word.to_owned();
        let AddressCredentials { user, parameters } = AddressCredentials::find(address);
        for range in user.into_iter().chain(parameters).rev() {
            // An existing redaction marker contains a space, so each word has only half of it.
            if !REDACTED.split(' ').any(|half| word[range.clone()].ends_with(half)) {
                redacted.replace_range(range, REDACTED);
            }
        }
        redacted
    };
    text.split_inclusive(char::is_whitespace).map(redact_word).collect()
}

/// An address, split around everything that could be a credential, even if a password has unescaped delimiters.
#[derive(Debug)]
pub struct AddressParts<'a> {
    /// The scheme with its `://`, or empty.
    pub scheme: &'a str,
    /// Everything between the scheme and the last `@`.
    pub userinfo: Option<&'a str>,
    /// The host and path. If the `@` is part of a query, this is the rest of that query.
    pub location: &'a str,
    /// Everything after the first `?` or `#`. It overlaps the other parts if that character precedes an `@`.
    pub query: Option<&'a str>,
}

impl<'a> AddressParts<'a> {
    /// Splits any text.
    pub fn split(address: &'a str) -> Self {
        let scheme_end = address.find("://").filter(|end| address[..*end].chars().all(char::is_alphanumeric));
        let (scheme, rest) = address.split_at(scheme_end.map_or(0, |end| end + 3));
        let (userinfo, host) = rest.rsplit_once('@').unzip();
        let location = host.unwrap_or(rest).split(['?', '#']).next().unwrap_or_default();
        Self { scheme, userinfo, location, query: rest.split_once(['?', '#']).map(|(_, query)| query) }
    }
}

/// The byte ranges of the credentials in an address.
#[derive(Debug, Default)]
pub struct AddressCredentials {
    /// The username and password. For HTTP, a username alone is included too, because it is a token.
    pub user: Option<Range<usize>>,
    /// The values of sensitive query parameters.
    pub parameters: Vec<Range<usize>>,
}

impl AddressCredentials {
    /// Finds the credentials in an address, which need not be a valid URL. A local path has none.
    pub fn find(address: &str) -> Self {
        if address.starts_with(['/', '.']) || address.starts_with("file://") {
            return Self::default();
        }
        let user = userinfo_range(address);
        let host_start = user.as_ref().map_or(0, |user| user.end);
        let query = address[host_start..].split_once('?').map_or("", |(_, query)| query);
        let mut start = address.len() - query.len();
        let mut parameters = Vec::new();
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or(("", pair));
            let end = start + pair.len();
            if !value.is_empty() && !PUBLIC_PARAMETERS.contains(&name) && !name.ends_with("version") {
                parameters.push(end - value.len()..end);
            }
            start = end + 1;
        }
        Self { user, parameters }
    }
}

/// Returns the byte range of the username and password, if they are a credential.
fn userinfo_range(address: &str) -> Option<Range<usize>> {
    let (scheme, rest) = address.split_once("://").or_else(|| address.split_once("::")).unwrap_or(("", address));
    let authority = rest.split(['/', '?', '#']).next()?;
    // A password with one of these characters truncates the authority, leaving something that is not a valid port.
    let is_truncated = address.contains("://")
        && authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err() && !port.ends_with(']'));
    let length = authority.rfind('@').or_else(|| if is_truncated { rest.find('@') } else { None })?;
    let start = address.len() - rest.len();
    (rest[..length].contains(':') || scheme.contains("http")).then_some(start..start + length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_are_hidden() {
        for (text, shown) in [
            ("git::https://me:p@ss@host/fw.git//sub?ref=v1", "git::https://*@host/fw.git//sub?ref=v1"),
            ("git::https://token@host/fw.git", "git::https://*@host/fw.git"),
            ("https://me:a/b?c@host/fw.zip", "https://*@host/fw.zip"),
            (
                "https://host:8443/fw?private_token=a@b&archive=zip&sig=é",
                "https://host:8443/fw?private_token=*&archive=zip&sig=*",
            ),
            ("git@host:fw.git?sshkey=a2V5==", "git@host:fw.git?sshkey=*"),
            (
                "from \"https://host/?token=a\": why?\n'ssh://a:b@host'",
                "from \"https://host/?token=*\": why?\n'ssh://*@host'",
            ),
        ] {
            let shown = shown.replace('*', REDACTED);
            assert_eq!(redact_credentials(text), shown);
            assert_eq!(redact_credentials(&shown), shown);
        }
        for text in [
            "git::ssh://git@host/fw?ref=fw@1",
            "git::git@host:fw",
            "https://host/fw@1.zip",
            "/srv/a:b@c?d",
            "acme/fw/aws",
        ] {
            assert_eq!(redact_credentials(text), text);
        }
    }
}
