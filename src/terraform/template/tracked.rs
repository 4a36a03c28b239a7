//! A value with its provenance: which secrets it reveals, and what to report if it is missing.

use std::rc::Rc;

use super::budget::{Budget, Reservation, STEP_COST};
use super::evaluate::EvalError;
use super::value::{Text, Value};

/// A value and its provenance. Most values have none, and evaluation moves them all the time.
#[derive(Clone, Default)]
pub(super) struct TrackedValue<'a> {
    pub(super) value: Value<'a>,
    provenance: Option<Rc<Provenance<'a>>>,
}

#[derive(Clone, Default)]
struct Provenance<'a> {
    is_secret: bool,
    /// The secrets that the value was derived from.
    derived_from: Vec<Text<'a>>,
    /// The Vault path of the value's secret, and the field path within it, for error messages.
    secret_path: Option<Text<'a>>,
    field_path: String,
    /// What is missing, if anything. A condition treats a missing value as false, and only using it is an error.
    missing: Option<MissingValue<'a>>,
    /// The memory of the computed value that this one is, or is a part of.
    reservation: Option<Rc<Reservation>>,
}

#[derive(Clone)]
pub(super) enum MissingValue<'a> {
    Variable(Text<'a>),
    Key(Text<'a>),
    Field,
    /// The template uses `.` outside of a `with` or `range` block, where it has no value.
    Dot,
}

impl<'a> TrackedValue<'a> {
    pub(super) fn plain(value: impl Into<Value<'a>>) -> Self {
        Self { value: value.into(), provenance: None }
    }

    fn with(value: impl Into<Value<'a>>, provenance: Provenance<'a>) -> Self {
        Self { value: value.into(), provenance: Some(Rc::new(provenance)) }
    }

    pub(super) fn sensitive(value: impl Into<Value<'a>>, derived_from: Vec<Text<'a>>) -> Self {
        Self::with(value, Provenance { is_secret: true, derived_from, ..Provenance::default() })
    }

    pub(super) fn from_vault(value: Value<'a>, path: Text<'a>) -> Self {
        Self::with(value, Provenance { is_secret: true, secret_path: Some(path), ..Provenance::default() })
    }

    pub(super) fn absent(missing: MissingValue<'a>) -> Self {
        let value = if let MissingValue::Dot = missing { Value::Null } else { "".into() };
        Self::with(value, Provenance { missing: Some(missing), ..Provenance::default() })
    }

    /// Counts a computed value against a budget for as long as it, or a part of it, is in use.
    pub(super) fn reserved(mut self, budget: &mut Budget) -> Result<Self, String> {
        let size = self.value.size() + self.sources().iter().map(|text| text.len() + STEP_COST).sum::<usize>();
        // The template's text limits the number of values in use, so small ones cannot add up.
        if size < STEP_COST {
            budget.spend(size)?;
        } else {
            Rc::make_mut(self.provenance.get_or_insert_default()).reservation = Some(Rc::new(budget.reserve(size)?));
        }
        Ok(self)
    }

    /// Returns a nested value. `segment` identifies it in error messages.
    pub(super) fn child(&self, value: Value<'a>, segment: &str) -> Self {
        // A loop over instances reads thousands of these, and an error needs no path for them.
        let is_common =
            matches!(value, Value::Text(_) | Value::Number(_) | Value::Meta(_) | Value::Instance(_) | Value::Record(_));
        if is_common && !self.is_secret() {
            return Self { value, provenance: self.provenance.clone() };
        }
        let missing = if self.is_outside_of_blocks() {
            Some(MissingValue::Dot)
        } else {
            matches!(value, Value::Null).then_some(MissingValue::Field)
        };
        let parent = self.provenance.as_deref();
        let provenance = Provenance {
            is_secret: self.is_secret(),
            derived_from: Vec::new(),
            secret_path: parent.and_then(|parent| parent.secret_path.clone()),
            field_path: [self.field_path(), ".", segment].concat(),
            missing,
            reservation: parent.and_then(|parent| parent.reservation.clone()),
        };
        Self::with(value, provenance)
    }

    pub(super) fn is_secret(&self) -> bool {
        self.provenance.as_ref().is_some_and(|provenance| provenance.is_secret)
    }

    /// Whether this is the dot, or one of its fields, where the dot has no value.
    pub(super) fn is_outside_of_blocks(&self) -> bool {
        self.provenance.as_ref().is_some_and(|provenance| matches!(provenance.missing, Some(MissingValue::Dot)))
    }

    /// Returns the secrets that the value was derived from.
    pub(super) fn sources(&self) -> &[Text<'a>] {
        self.provenance.as_ref().map_or_default(|provenance| provenance.derived_from.as_slice())
    }

    pub(super) fn field_path(&self) -> &str {
        self.provenance.as_ref().map_or("", |provenance| &provenance.field_path)
    }

    fn secret_path(&self) -> Option<&str> {
        self.provenance.as_ref()?.secret_path.as_deref()
    }

    fn describe_origin(&self) -> String {
        self.secret_path().map_or_else(|| "the value".to_owned(), |path| format!("secret {path:?}"))
    }

    /// Returns the value as it is printed. Go would print nothing or `<no value>` for a missing one, and a run would
    /// apply that.
    pub(super) fn text(&self) -> Result<Text<'a>, EvalError> {
        self.check_present()?;
        self.value.text().ok_or_else(|| {
            let field_path =
                if self.field_path().is_empty() { String::new() } else { format!(": `{}`", self.field_path()) };
            let is_versioned =
                self.secret_path().is_some() && self.value.get("data").is_some_and(|it| it.len().is_some());
            let hint = match self.value {
                _ if is_versioned => "; a KV version 2 secret has its values in `.Data.data`",
                Value::List(_) => "; use `range` or `join`",
                _ => "",
            };
            format!("{}{field_path} is not a string{hint}", self.describe_origin()).into()
        })
    }

    pub(super) fn check_present(&self) -> Result<(), EvalError> {
        let Some(Provenance { missing: Some(missing), field_path, .. }) = self.provenance.as_deref() else {
            return Ok(());
        };
        Err(match missing {
            MissingValue::Variable(name) => EvalError::Missing(format!(
                "the agent's environment has no variable {}: set it, or use `envOrDefault` if it is optional",
                &**name
            )),
            MissingValue::Key(path) => EvalError::Missing(format!(
                "there is no key {:?} in Consul: set it, or use `keyOrDefault` if it is optional",
                &**path
            )),
            MissingValue::Field => format!("{} has no `{field_path}`", self.describe_origin()).into(),
            MissingValue::Dot => format!("`{field_path:.<1}` is outside of {{{{ with secret }}}}").into(),
        })
    }
}
