//! The pure functions of a file's template: those that settings lack, and those whose results must be consul-template's.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_cluster::collections::Collect as _;
use regex::{Regex, RegexBuilder};

use super::Dialect;
use super::budget::{Budget, CLOCK_INTERVAL};
use super::functions::Function;
use super::value::Value;

/// The maximum size of a string that is split, parsed, escaped or searched for a pattern, which takes many times its size
/// in memory or work. Consul's values have the same limit.
const PARSED_MAX: usize = 512 << 10;
/// The number of compiled patterns that are kept. A template may compute them.
const PATTERNS_MAX: usize = 16;
/// The maximum size of a compiled pattern in bytes, and its number of groups. A search needs memory for their product.
const COMPILED_MAX: usize = 1 << 20;
const GROUPS_MAX: usize = 32;

/// Compiles a regular expression in Go's syntax. The error must not quote it.
pub type CompileRegexp = fn(&str) -> Result<Regex, Box<dyn std::error::Error>>;

/// The patterns that a template has compiled.
pub(super) struct Patterns {
    compile: CompileRegexp,
    compiled: BTreeMap<String, Regex>,
}

impl Patterns {
    pub(super) fn new(compile: CompileRegexp) -> Self {
        Self { compile, compiled: BTreeMap::new() }
    }

    pub(super) fn get(&mut self, pattern: &str, budget: &mut Budget) -> Result<&Regex, String> {
        if !self.compiled.contains_key(pattern) {
            if self.compiled.len() == PATTERNS_MAX {
                self.compiled.pop_last();
            }
            let regex = (self.compile)(pattern).map_err(|error| format!("invalid regular expression: {error}"))?;
            let limited =
                RegexBuilder::new(regex.as_str()).size_limit(COMPILED_MAX).dfa_size_limit(COMPILED_MAX).build();
            let regex = limited.ok().filter(|regex| regex.captures_len() <= GROUPS_MAX + 1).ok_or_else(|| {
                format!("a regular expression is too large: use at most {GROUPS_MAX} groups, and fewer repetitions")
            })?;
            self.compiled.insert(pattern.to_owned(), regex);
            budget.spend(CLOCK_INTERVAL)?;
        }
        Ok(&self.compiled[pattern])
    }
}

/// Evaluates any pure function for a file. The error never contains a value.
pub(super) fn apply<'a>(
    function: Function,
    arguments: &[&Value<'a>],
    patterns: &mut Patterns,
    budget: &mut Budget,
) -> Result<Value<'a>, String> {
    let name = function.name;
    let size: usize = arguments.iter().filter_map(|value| value.as_str()).map(str::len).sum();
    let is_parsed =
        matches!(name, "split" | "parseJSON" | "toJSON" | "html" | "urlquery" | "regexMatch" | "regexReplaceAll");
    let size_max = if is_parsed { PARSED_MAX } else { Dialect::File.text_max() };
    if size > size_max {
        return Err(format!("the arguments of `{name}` have more than {} KiB", size_max >> 10));
    }
    let result = match (name, arguments) {
        ("contains", [item, collection]) | ("in", [collection, item]) => Some(contains(collection, item).into()),
        ("regexMatch", [Value::Text(pattern), Value::Text(text)]) => {
            budget.spend(pattern.len() * text.len())?;
            Some(patterns.get(pattern, budget)?.is_match(text).into())
        }
        ("regexReplaceAll", [Value::Text(pattern), Value::Text(new), Value::Text(text)]) => {
            Some(replace_matches(patterns.get(pattern, budget)?, new, text, budget)?.into())
        }
        ("replaceAll", [Value::Text(old), Value::Text(new), Value::Text(text)]) => {
            check_result_size(text.len() + text.matches(&**old).count() * new.len())?;
            Some(text.replace(&**old, new).into())
        }
        ("byTag", [Value::List(items)]) => by_tag(items),
        ("byKey", [Value::List(items)]) => by_key(items),
        // Go maps each character to one character.
        ("toLower", [Value::Text(text)]) => {
            Some(text.chars().filter_map(|c| c.to_lowercase().next()).collect::<String>().into())
        }
        ("toUpper", [Value::Text(text)]) => {
            let upper = |c: char| if c.to_uppercase().len() == 1 { c.to_uppercase().next() } else { Some(c) };
            Some(text.chars().filter_map(upper).collect::<String>().into())
        }
        ("split", [Value::Text(separator), Value::Text(text)]) if separator.is_empty() => {
            Some(text.trim().chars().map(String::from).collect())
        }
        ("parseJSON", [Value::Text(text)]) if text.is_empty() => Some(Value::Map(Rc::default())),
        ("parseJSON", [Value::Text(text)]) => {
            serde_json::from_str(text).ok().map(|it| Value::from_json(&it, Value::float))
        }
        ("toJSON", [value]) => value.to_json().map(|json| escape_html(&json.to_string()).into()),
        _ => return function.apply(arguments, Dialect::File),
    };
    result.ok_or_else(|| function.argument_error())
}

fn check_result_size(bytes: usize) -> Result<(), String> {
    let max = Dialect::File.text_max();
    if bytes > max { Err(format!("a replacement could make a string longer than {} MiB", max >> 20)) } else { Ok(()) }
}

/// Whether a list has this element, or a string this substring. Values of different types are never equal.
fn contains(collection: &Value<'_>, item: &Value<'_>) -> bool {
    let is_item = |element: &Value<'_>| match (element, item) {
        (Value::Text(a), Value::Text(b)) => **a == **b,
        (Value::Number(a), Value::Number(b)) => a == b,
        (Value::Float(a), Value::Float(b)) => a.total_cmp(b).is_eq(),
        _ => false,
    };
    match (collection, item) {
        (Value::List(elements), _) => elements.iter().any(is_item),
        (Value::Text(text), Value::Text(part)) => text.contains(&**part),
        _ => false,
    }
}

fn replace_matches(regex: &Regex, replacement: &str, text: &str, budget: &mut Budget) -> Result<String, String> {
    let reference_count = replacement.matches('$').count();
    let mut out = String::new();
    let mut end = 0;
    for captures in regex.captures_iter(text) {
        let found = captures.get_match();
        check_result_size(out.len() + replacement.len() + reference_count * found.len())?;
        // Each search may read the rest of the text.
        budget.spend(text.len() - end + replacement.len())?;
        out += &text[end..found.start()];
        captures.expand(replacement, &mut out);
        end = found.end();
    }
    Ok(out + &text[end..])
}

/// Groups instances or services by each of their tags.
fn by_tag<'a>(items: &[Value<'a>]) -> Option<Value<'a>> {
    let mut groups = BTreeMap::<String, Vec<_>>::new();
    for item in items {
        let Value::List(tags) = item.get("Tags")? else { return None };
        for tag in tags.iter() {
            groups.entry(tag.as_str()?.to_owned()).or_default().push(item.clone());
        }
    }
    Some(to_groups(groups))
}

/// Groups keys by their first segment, which it removes.
fn by_key<'a>(pairs: &[Value<'a>]) -> Option<Value<'a>> {
    let mut groups = BTreeMap::<String, Vec<_>>::new();
    for pair in pairs {
        let key = pair.get("Key")?;
        if let Some((first, rest)) = key.as_str()?.split_once('/').filter(|(_, rest)| !rest.is_empty()) {
            let fields = [("Key", rest.to_owned().into()), ("Value", pair.get("Value")?), ("Path", pair.get("Path")?)];
            groups.entry(first.to_owned()).or_default().push(Value::Record(fields.into()));
        }
    }
    Some(to_groups(groups))
}

fn to_groups(groups: BTreeMap<String, Vec<Value<'_>>>) -> Value<'_> {
    Value::Groups(Rc::new(groups.into_iter().map(|(key, items)| (key, Value::List(items.into()))).collect_map()))
}

/// Adds the escapes of Go's JSON encoder.
fn escape_html(json: &str) -> String {
    let escape = |json: String, c: char| json.replace(c, &format!("\\u{:04x}", u32::from(c)));
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json.to_owned(), escape)
}
