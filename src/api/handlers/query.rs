//! The query of a request.

/// The pairs of a query, decoded.
pub(crate) fn form_pairs(query: &str) -> Vec<(String, String)> {
    actix_web::web::Query::<Vec<(String, String)>>::from_query(query)
        .map_or_else(|_| Vec::new(), actix_web::web::Query::into_inner)
}

/// A parameter that is true or false. `Err`: it is neither.
pub(crate) fn flag(query: &str, name: &str) -> Result<bool, String> {
    match form_pairs(query).into_iter().find(|(key, _)| key == name).map(|(_, value)| value).as_deref() {
        None | Some("false" | "0") => Ok(false),
        Some("" | "true" | "1") => Ok(true),
        Some(other) => {
            Err(format!("unsupported {name} parameter value '{other}': only 'true' and 'false' are supported"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_yes_or_no() {
        let of = |query| flag(query, "force");
        assert_eq!((of(""), of("force"), of("force=true"), of("force=0")), (Ok(false), Ok(true), Ok(true), Ok(false)));
        assert!(of("force=perhaps").is_err());
    }
}
