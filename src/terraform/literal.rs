//! Variable values, which are constants in Terraform's language.
//!
//! A plain literal is reformatted in CTS's layout, with its type. Every other constant (`60 * 60`, a `for`, a 30-digit
//! number) is passed to Terraform verbatim. References and function calls are rejected, as Terraform rejects them in a
//! variable file.

use serde_json::Value;

use super::arguments::sorted_expr;
use super::hcl::reader::{self, SyntaxErrorKind};
use super::hcl::{DEPTH_MAX, Expr};

/// The maximum size of one variable value, in bytes. Larger data belongs in a file that the module reads.
const TEXT_MAX: usize = 1024 * 1024;

/// Why a string is not a valid constant. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LiteralError {
    /// The value is not valid HCL.
    #[error("not an HCL or JSON value: {0}; a string needs quotes around it")]
    Syntax(String),
    /// A reference or a function call.
    #[error("{0} is not allowed in the value of a variable; a string needs quotes, and `${{` in it is written `$${{`")]
    NotConstant(&'static str),
    /// The value is nested too deeply.
    #[error("nested more than {DEPTH_MAX} levels deep")]
    Depth,
    /// The value exceeds the size limit.
    #[error("larger than the limit of {} MiB", TEXT_MAX >> 20)]
    Length,
}

/// The value of a variable.
#[derive(Debug, Clone, PartialEq)]
pub struct Constant {
    /// The expression as it was written, without comments around it.
    text: String,
    value: Option<Value>,
    scalars: Vec<String>,
}

impl Constant {
    /// Returns the value, or `None` if only Terraform can evaluate it.
    pub fn value(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    /// Returns the strings and numbers in the constant, excluding object keys.
    pub fn into_scalars(self) -> Vec<String> {
        self.scalars
    }

    /// Returns the expression to write to a generated file.
    pub fn to_expr(&self) -> Expr {
        self.value.as_ref().map_or_else(|| Expr::Verbatim(self.text.clone()), sorted_expr)
    }
}

/// Parses a variable value.
pub fn from_text(text: &str) -> Result<Constant, LiteralError> {
    if text.len() > TEXT_MAX {
        return Err(LiteralError::Length);
    }
    let text = text.trim();
    let expression = reader::parse_expression(text).map_err(|error| {
        if error.kind == SyntaxErrorKind::Depth {
            return LiteralError::Depth;
        }
        let prefix = &text[..error.offset];
        let column = prefix.chars().rev().take_while(|c| *c != '\n').count() + 1;
        LiteralError::Syntax(format!("{} at line {}, column {column}", error.kind, prefix.split('\n').count()))
    })?;
    if let Some(reason) = expression.non_constant_reason {
        return Err(LiteralError::NotConstant(reason));
    }
    Ok(Constant { text: text[expression.range].to_owned(), value: expression.value, scalars: expression.scalars })
}

/// Whether `text` is a constant expression, even one that exceeds the limits.
pub fn is_constant(text: &str) -> bool {
    match reader::parse_expression(text.trim()) {
        Ok(expression) => expression.non_constant_reason.is_none(),
        Err(error) => error.kind == SyntaxErrorKind::Depth,
    }
}

#[cfg(test)]
mod tests;
