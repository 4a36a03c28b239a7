//! A value with its provenance: which secrets it reveals, and what to report if it is missing.

use std::rc::Rc;

use super::budget::{Reservation, STEP_COST};
use super::evaluate::EvalError;
use super::value::{Text, Value};

/// A value and its provenance.
#[derive(Clone, Default)]
pub(super) struct TrackedValue<'a> {
    pub(super) value: Value<'a>,
    pub(super) is_secret: bool,
    /// The secrets that the value was derived from.
    pub(super) derived_from: Option<Rc<[Text<'a>]>>,
    /// The Vault path of the value's secret, and the field path within it, for error messages.
    pub(super) secret_path: Option<Text<'a>>,
    pub(super) field_path: Text<'a>,
    /// What is missing, if anything. A condition treats a missing value as false, and only using it is an error.
    pub(super) missing: Option<MissingValue<'a>>,
    /// The memory of the computed value that this one is, or is a part of.
    pub(super) reservation: Option<Rc<Reservation>>,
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
        Self { value: value.into(), ..Self::default() }
    }

    pub(super) fn sensitive(value: impl Into<Value<'a>>) -> Self {
        Self { is_secret: true, ..Self::plain(value) }
    }

    pub(super) fn absent(missing: MissingValue<'a>) -> Self {
        Self { missing: Some(missing), ..Self::plain("") }
    }

    /// Returns a nested value. `segment` identifies it in error messages.
    pub(super) fn child(&self, value: Value<'a>, segment: &str) -> Self {
        let missing = if let Some(MissingValue::Dot) = self.missing {
            Some(MissingValue::Dot)
        } else {
            matches!(value, Value::Null).then_some(MissingValue::Field)
        };
        // A loop over instances reads thousands of these, and no error needs their path.
        let is_common = matches!(value, Value::Text(_) | Value::Number(_) | Value::Instance(_) | Value::Record(_));
        let field_path = if is_common && !self.is_secret {
            Text::default()
        } else {
            format!("{}.{segment}", &*self.field_path).into()
        };
        Self {
            value,
            is_secret: self.is_secret,
            derived_from: None,
            secret_path: self.secret_path.clone(),
            field_path,
            missing,
            reservation: self.reservation.clone(),
        }
    }

    pub(super) fn sources(&self) -> &[Text<'a>] {
        self.derived_from.as_deref().unwrap_or_default()
    }

    /// Estimates the bytes that the value keeps in memory.
    pub(super) fn size(&self) -> usize {
        self.value.size() + self.sources().iter().map(|text| text.len() + STEP_COST).sum::<usize>()
    }

    fn describe_origin(&self) -> String {
        self.secret_path.as_deref().map_or_else(|| "the value".to_owned(), |path| format!("secret {path:?}"))
    }

    /// Returns the value as it is printed. Go would print nothing or `<no value>` for a missing one, and a run would
    /// apply that.
    pub(super) fn text(&self) -> Result<Text<'a>, EvalError> {
        self.check_present()?;
        self.value.text().ok_or_else(|| {
            let field_path =
                if self.field_path.is_empty() { String::new() } else { format!(": `{}`", &*self.field_path) };
            let is_versioned =
                self.secret_path.is_some() && self.value.get("data").is_some_and(|it| it.len().is_some());
            let hint = if is_versioned { "; a KV version 2 secret has its values in `.Data.data`" } else { "" };
            format!("{}{field_path} is not a string{hint}", self.describe_origin()).into()
        })
    }

    pub(super) fn check_present(&self) -> Result<(), EvalError> {
        let field_path = &*self.field_path;
        match &self.missing {
            Some(MissingValue::Variable(name)) => Err(EvalError::Missing(format!(
                "the agent's environment has no variable {}: set it, or use `envOrDefault` if it is optional",
                &**name
            ))),
            Some(MissingValue::Key(path)) => Err(EvalError::Missing(format!(
                "there is no key {:?} in Consul: set it, or use `keyOrDefault` if it is optional",
                &**path
            ))),
            Some(MissingValue::Field) => Err(format!("{} has no `{field_path}`", self.describe_origin()).into()),
            Some(MissingValue::Dot) => Err(format!("`{field_path:.<1}` is outside of {{{{ with secret }}}}").into()),
            None => Ok(()),
        }
    }
}
