//! Checks and evaluates one comparison of a filter.

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Instance;
use regex::Regex;

use super::field::{Field, STATUS, Value};
use super::syntax::{Operator, RawComparison, Term};
use super::{FilterError, FilterWarning, literal};
use crate::regexp;

/// A comparison whose operator and value fit the type of its field.
#[derive(Debug)]
pub(super) struct Comparison {
    field: Field,
    predicate: Predicate,
    is_negated: bool,
}

#[derive(Debug)]
enum Predicate {
    Equals(String),
    EqualsNumber(i64),
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl Comparison {
    pub(super) fn compile(raw: &RawComparison<'_>) -> Result<Self, FilterError> {
        let field = Field::resolve(&raw.selector)?;
        let name = field.name;
        let mismatch = |kind: &str, operators: &str, example: String| {
            let problem = format!("`{name}` is a {kind}, which supports only {operators}");
            Err(raw.selector.span.error(problem, format!("for example {example}")))
        };
        let collection_operators = "`in`, `contains`, `is empty` and their negations";
        // A field has the same type in every instance.
        let predicate = match (field.read(&Instance::default()), &raw.operator) {
            (Value::Number(_), Operator::Equals(value)) => Predicate::EqualsNumber(integer(value)?),
            (Value::Number(_), _) => return mismatch("number", "`==` and `!=`", format!("{name} == 80")),
            (_, Operator::IsEmpty) => Predicate::IsEmpty,
            (_, Operator::Contains(value)) => Predicate::Contains(literal::text(value)?),
            (Value::List(_), _) => return mismatch("list", collection_operators, format!("\"canary\" not in {name}")),
            (Value::Map(_), _) => {
                return mismatch("map", collection_operators, format!("\"key\" in {name}, or {name}.key == \"value\""));
            }
            (_, Operator::Equals(value)) => Predicate::Equals(literal::text(value)?),
            (_, Operator::Matches(value)) => Predicate::Matches(pattern(value)?),
        };
        Ok(Self { field, predicate, is_negated: raw.is_negated })
    }

    pub(super) fn matches(&self, instance: &Instance) -> bool {
        let is_match = match (&self.predicate, self.field.read(instance)) {
            (Predicate::Equals(expected), Value::Text(text)) => text == expected,
            (Predicate::EqualsNumber(expected), Value::Number(number)) => i64::from(number) == *expected,
            (Predicate::Contains(substring), Value::Text(text)) => text.contains(substring),
            (Predicate::Contains(item), Value::List(list)) => list.contains(item),
            (Predicate::Contains(key), Value::Map(map)) => map.contains_key(key),
            (Predicate::Matches(pattern), Value::Text(text)) => pattern.is_match(text),
            // In Consul, a missing key satisfies both `matches` and `not matches`.
            (Predicate::Matches(_), Value::MissingKey) => return true,
            (Predicate::IsEmpty, Value::Text(text)) => text.is_empty(),
            (Predicate::IsEmpty, Value::List(list)) => list.is_empty(),
            (Predicate::IsEmpty, Value::Map(map)) => map.is_empty(),
            (Predicate::IsEmpty, Value::MissingKey) => true,
            // A missing key equals and contains nothing. `compile` rejects the other combinations.
            _ => false,
        };
        is_match != self.is_negated
    }

    pub(super) fn tests_status(&self) -> bool {
        self.field.name == STATUS
    }

    /// The map and the key whose presence this comparison tests.
    fn tested_key(&self) -> Option<(&str, &str)> {
        match (&self.predicate, &self.field.key) {
            (Predicate::Contains(key), None) | (Predicate::IsEmpty, Some(key)) => Some((self.field.name, key)),
            _ => None,
        }
    }
}

/// Finds the first of a filter's comparisons whose result is likely to surprise its author.
pub(super) fn warning(comparisons: &[&Comparison]) -> Option<FilterWarning> {
    let tested_keys = comparisons.iter().filter_map(|it| it.tested_key()).collect_set();
    // `Checks.Status != ""` is the usual way to select all instances.
    let statuses = ["passing", "warning", "critical", ""];
    comparisons.iter().find_map(|Comparison { field: Field { name, key, .. }, predicate, is_negated }| {
        match (predicate, key) {
            (Predicate::Matches(_), Some(key)) if !is_negated && !tested_keys.contains(&(*name, key.as_str())) => {
                Some(FilterWarning {
                    problem: format!("`matches` is also true for instances without the key {key:?}, as in Consul"),
                    advice: format!("to exclude them, write {key:?} in {name} and {name}[{key:?}] matches ..."),
                })
            }
            (Predicate::Equals(status), _) if *name == STATUS && !statuses.contains(&status.as_str()) => {
                Some(FilterWarning {
                    problem: format!("`{STATUS}` is never {status:?}"),
                    advice: "use passing, warning or critical; an instance in maintenance is critical".to_owned(),
                })
            }
            _ => None,
        }
    })
}

fn integer(value: &Term<'_>) -> Result<i64, FilterError> {
    let invalid = || value.span.error(format!("`{}` is not an integer", value.span.text()), "write a port such as 80");
    literal::integer(&literal::text(value)?).ok_or_else(invalid)
}

fn pattern(value: &Term<'_>) -> Result<Regex, FilterError> {
    regexp::compile(&literal::text(value)?).map_err(|reason| {
        let problem = format!("{} is not a regular expression: {reason}", value.span.text());
        value.span.error(problem, "the syntax is RE2: no look-around, no back-references")
    })
}
