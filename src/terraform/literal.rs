//! The values of variables: constants in Terraform's language.
//!
//! A plain literal is written again in the layout of CTS, with its type. Every other constant (`60 * 60`, a `for`, a
//! number of 30 digits) reaches Terraform as it was written. References and function calls are refused, as Terraform
//! refuses them in a file of variables.

use serde_json::Value;

use super::arguments::sorted;
use super::hcl::reader::{self, Mistake};
use super::hcl::{DEPTH_MAX, Expr};

/// Longest text of one variable, in bytes. Larger data belongs into a file that the module reads.
const TEXT_MAX: usize = 1024 * 1024;

/// Why a text is not a constant. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LiteralError {
    /// Not HCL at all.
    #[error("not an HCL or JSON value: {0}; a string needs quotes around it")]
    Syntax(String),
    /// A reference or a function call.
    #[error("{0} is not allowed in the value of a variable; a string needs quotes, and `${{` in it is written `$${{`")]
    NotConstant(&'static str),
    /// Too deep.
    #[error("nested deeper than {DEPTH_MAX}")]
    Depth,
    /// Too long.
    #[error("longer than {TEXT_MAX} bytes")]
    Length,
}

/// The value of a variable.
#[derive(Debug, Clone, PartialEq)]
pub struct Constant {
    /// The expression as it was written, without comments around it.
    text: String,
    value: Option<Value>,
    leaves: Vec<String>,
}

impl Constant {
    /// Its value; `None`: only Terraform knows it.
    pub fn value(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    /// The strings and numbers in it, without the keys of objects.
    pub fn into_leaves(self) -> Vec<String> {
        self.leaves
    }

    /// The form for a generated file.
    pub fn to_expr(&self) -> Expr {
        self.value.as_ref().map_or_else(|| Expr::Source(self.text.clone()), sorted)
    }
}

/// Reads the text of a value.
pub fn from_text(text: &str) -> Result<Constant, LiteralError> {
    if text.len() > TEXT_MAX {
        return Err(LiteralError::Length);
    }
    let text = text.trim();
    let expression = reader::expression(text).map_err(|error| {
        if error.mistake == Mistake::Depth {
            return LiteralError::Depth;
        }
        let before = &text[..error.at];
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        LiteralError::Syntax(format!("{} at line {}, column {column}", error.mistake, before.split('\n').count()))
    })?;
    if let Some(what) = expression.not_constant {
        return Err(LiteralError::NotConstant(what));
    }
    Ok(Constant { text: text[expression.range].to_owned(), value: expression.value, leaves: expression.leaves })
}

/// Whether a text is meant as a constant, even one that is too large.
pub fn is_constant(text: &str) -> bool {
    match reader::expression(text.trim()) {
        Ok(expression) => expression.not_constant.is_none(),
        Err(error) => error.mistake == Mistake::Depth,
    }
}

#[cfg(test)]
mod tests;
