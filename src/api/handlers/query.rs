//! Query string parsing.

use std::str::FromStr;

use super::error::{ApiError, ApiResult};

/// Decodes a query string into key-value pairs.
pub(crate) fn form_pairs(query: &str) -> Vec<(String, String)> {
    actix_web::web::Query::<Vec<(String, String)>>::from_query(query)
        .map_or_else(|_| Vec::new(), actix_web::web::Query::into_inner)
}

/// All values of one parameter.
pub(crate) fn values(query: &str, name: &str) -> impl Iterator<Item = String> {
    form_pairs(query).into_iter().filter(move |(key, _)| key == name).map(|(_, value)| value)
}

/// Parses the value of a parameter that is a number.
pub(crate) fn parse_number<T: FromStr>(name: &str, value: &str) -> ApiResult<T> {
    value.parse().map_err(|_| ApiError::invalid(format!("{name} must be a number, not {value:?}")))
}

/// Parses a boolean query parameter.
pub(crate) fn flag(query: &str, name: &str) -> ApiResult<bool> {
    match values(query, name).next().as_deref() {
        None | Some("false" | "0") => Ok(false),
        Some("" | "true" | "1") => Ok(true),
        Some(other) => Err(ApiError::invalid(format!(
            "unsupported {name} parameter value '{other}': only 'true' and 'false' are supported"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_flags_are_parsed_as_booleans() {
        let of = |query| flag(query, "force");
        assert_eq!((of(""), of("force"), of("force=true"), of("force=0")), (Ok(false), Ok(true), Ok(true), Ok(false)));
        assert!(of("force=perhaps").is_err());
    }
}
