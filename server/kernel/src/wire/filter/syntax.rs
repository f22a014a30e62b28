//! Parses the filter language (`docs/spec/filter.md`) into a syntax tree. Fields and values are not interpreted here.

use types::Refusal;

use crate::limits::{FILTER_BYTES_MAX, FILTER_COMPARISONS_MAX, FILTER_DEPTH_MAX};

/// A Boolean expression over comparisons of type `T`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Expression<T> {
    /// True if all operands are true.
    And(Vec<Self>),
    /// True if any operand is true.
    Or(Vec<Self>),
    /// True if the operand is false.
    Not(Box<Self>),
    /// A single comparison.
    Leaf(T),
}

/// A comparison of a field with a value, as written in the filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Comparison {
    pub field: String,
    pub operator: Operator,
    pub value: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Has,
}

impl Operator {
    /// Longer operators come first, because `<` and `>` are prefixes of `<=` and `>=`.
    const ALL: [(&'static str, Self); 7] = [
        ("!=", Self::NotEqual),
        ("<=", Self::LessOrEqual),
        (">=", Self::GreaterOrEqual),
        ("=", Self::Equal),
        ("<", Self::Less),
        (">", Self::Greater),
        (":", Self::Has),
    ];

    pub(crate) fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(_, operator)| *operator == self).map_or("", |(text, _)| text)
    }
}

impl<T> Expression<T> {
    /// Converts each comparison with `convert`, keeping the structure of the expression.
    pub(super) fn try_map<U>(self, convert: &impl Fn(T) -> Result<U, Refusal>) -> Result<Expression<U>, Refusal> {
        let convert_all = |operands: Vec<Self>| {
            operands.into_iter().map(|operand| operand.try_map(convert)).collect::<Result<_, _>>()
        };
        Ok(match self {
            Self::And(operands) => Expression::And(convert_all(operands)?),
            Self::Or(operands) => Expression::Or(convert_all(operands)?),
            Self::Not(operand) => Expression::Not(Box::new(operand.try_map(convert)?)),
            Self::Leaf(operand) => Expression::Leaf(convert(operand)?),
        })
    }

    /// Evaluates the expression, using `test` for each comparison.
    pub(super) fn evaluate(&self, test: &impl Fn(&T) -> bool) -> bool {
        match self {
            Self::And(operands) => operands.iter().all(|operand| operand.evaluate(test)),
            Self::Or(operands) => operands.iter().any(|operand| operand.evaluate(test)),
            Self::Not(operand) => !operand.evaluate(test),
            Self::Leaf(operand) => test(operand),
        }
    }
}

/// Parses a filter.
///
/// # Errors
/// Returns `InvalidArgument` if the filter exceeds a limit or has a syntax error. The message shows the error's
/// position.
pub(super) fn parse(text: &str) -> Result<Expression<Comparison>, Refusal> {
    if text.len() > FILTER_BYTES_MAX {
        let message =
            format!("the filter is too long: at most {FILTER_BYTES_MAX} bytes are allowed, but it has {}", text.len());
        return Err(Refusal::invalid(message));
    }
    let mut parser = Parser { text, position: 0, comparisons: 0 };
    let expression = parser.expression(0)?;
    match parser.rest() {
        "" => Ok(expression),
        _ => Err(parser.expected("AND, OR or the end")),
    }
}

struct Parser<'a> {
    text: &'a str,
    position: usize,
    comparisons: usize,
}

impl<'a> Parser<'a> {
    fn rest(&mut self) -> &'a str {
        let rest = self.text.get(self.position..).unwrap_or_default();
        let trimmed = rest.trim_start();
        self.position += rest.len() - trimmed.len();
        trimmed
    }

    fn expected(&mut self, what: &str) -> Refusal {
        let rest: String = self.rest().chars().take(40).collect();
        let location = if rest.is_empty() { "at the end".to_owned() } else { format!("at `{rest}`") };
        Refusal::invalid(format!("invalid filter syntax {location}: expected {what}"))
    }

    /// Consumes `text` if the remaining input starts with it.
    fn consume(&mut self, text: &str) -> bool {
        let is_next = self.rest().starts_with(text);
        self.position += if is_next { text.len() } else { 0 };
        is_next
    }

    /// Consumes `word` if it comes next and is not the start of a longer name.
    fn consume_keyword(&mut self, word: &str) -> bool {
        let after = self.rest().strip_prefix(word);
        after.is_some_and(|after| !after.starts_with(is_field_char)) && self.consume(word)
    }

    fn expression(&mut self, depth: usize) -> Result<Expression<Comparison>, Refusal> {
        let mut all = vec![self.factor(depth)?];
        while self.consume_keyword("AND") {
            all.push(self.factor(depth)?);
        }
        Ok(combine(all, Expression::And))
    }

    fn factor(&mut self, depth: usize) -> Result<Expression<Comparison>, Refusal> {
        let mut any = vec![self.term(depth)?];
        while self.consume_keyword("OR") {
            any.push(self.term(depth)?);
        }
        Ok(combine(any, Expression::Or))
    }

    fn term(&mut self, depth: usize) -> Result<Expression<Comparison>, Refusal> {
        if depth >= FILTER_DEPTH_MAX {
            let message = format!("the filter is nested too deeply: at most {FILTER_DEPTH_MAX} levels are allowed");
            return Err(Refusal::invalid(message));
        }
        if self.consume_keyword("NOT") || self.consume("-") {
            return Ok(Expression::Not(Box::new(self.term(depth + 1)?)));
        }
        if self.consume("(") {
            let inner = self.expression(depth + 1)?;
            return if self.consume(")") { Ok(inner) } else { Err(self.expected("AND, OR or `)`")) };
        }
        self.comparison().map(Expression::Leaf)
    }

    fn comparison(&mut self) -> Result<Comparison, Refusal> {
        self.comparisons += 1;
        if self.comparisons > FILTER_COMPARISONS_MAX {
            let message = format!("the filter has too many comparisons: at most {FILTER_COMPARISONS_MAX} are allowed");
            return Err(Refusal::invalid(message));
        }
        let rest = self.rest();
        let length = rest.find(|next| !is_field_char(next)).unwrap_or(rest.len());
        let field = rest.get(..length).filter(|field| !field.is_empty());
        let mut field = field.ok_or_else(|| self.expected("a field"))?.to_owned();
        self.position += length;
        if field.ends_with('.') && self.rest().starts_with(['"', '\'']) {
            field += &self.value()?;
        }
        let operator = Operator::ALL.into_iter().find(|(text, _)| self.consume(text)).map(|(_, operator)| operator);
        let operator = operator.ok_or_else(|| self.expected("one of = != < <= > >= :"))?;
        Ok(Comparison { field, operator, value: self.value()? })
    }

    fn value(&mut self) -> Result<String, Refusal> {
        let rest = self.rest();
        let Some(quote) = rest.chars().next().filter(|next| matches!(next, '"' | '\'')) else {
            let length = rest.find(|next: char| next.is_whitespace() || next == ')').unwrap_or(rest.len());
            let value = rest.get(..length).filter(|value| !value.is_empty());
            let value = value.ok_or_else(|| self.expected("a value"))?.to_owned();
            self.position += length;
            return Ok(value);
        };
        let mut value = String::new();
        let mut escaped = false;
        for (at, next) in rest.char_indices().skip(1) {
            match next {
                '\\' if !escaped => escaped = true,
                next if next == quote && !escaped => {
                    self.position += at + next.len_utf8();
                    return Ok(value);
                }
                next => {
                    value.push(next);
                    escaped = false;
                }
            }
        }
        Err(Refusal::invalid(format!("unterminated string in the filter: the closing {quote} is missing")))
    }
}

fn is_field_char(next: char) -> bool {
    next.is_ascii_alphanumeric() || matches!(next, '_' | '.' | '-')
}

fn combine<T>(mut operands: Vec<Expression<T>>, constructor: fn(Vec<Expression<T>>) -> Expression<T>) -> Expression<T> {
    match operands.pop() {
        Some(only) if operands.is_empty() => only,
        last => {
            operands.extend(last);
            constructor(operands)
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Reason;

    use super::*;

    fn show(expression: &Expression<Comparison>) -> String {
        let join = |operands: &[Expression<Comparison>], word: &str| {
            format!("({})", operands.iter().map(show).collect::<Vec<_>>().join(word))
        };
        match expression {
            Expression::And(operands) => join(operands, " AND "),
            Expression::Or(operands) => join(operands, " OR "),
            Expression::Not(operand) => format!("NOT {}", show(operand)),
            Expression::Leaf(Comparison { field, operator, value }) => format!("{field}{}[{value}]", operator.as_str()),
        }
    }

    #[test]
    fn parses_valid_filters() {
        for (text, read) in [
            ("a=1", "a=[1]"),
            (r#"labels."app:Team Name" = x"#, "labels.app:Team Name=[x]"),
            (" a  !=  x-y ", "a!=[x-y]"),
            ("a = 1 AND b <= 2 OR c:*", "(a=[1] AND (b<=[2] OR c:[*]))"),
            ("(a=1 AND b=2) OR c=3", "((a=[1] AND b=[2]) OR c=[3])"),
            ("NOT a=1 AND -labels.my-key:x", "(NOT a=[1] AND NOT labels.my-key:[x])"),
            ("at > 2027-01-01T00:00:00Z", "at>[2027-01-01T00:00:00Z]"),
            (r#"a = "x \" \\ y)" "#, r#"a=[x " \ y)]"#),
            ("a='ü \" '", "a=[ü \" ]"),
            ("ANDROID=1 AND ORDER=NOT", "(ANDROID=[1] AND ORDER=[NOT])"),
        ] {
            assert_eq!(parse(text).map(|read| show(&read)).as_deref(), Ok(read), "{text}");
        }
    }

    #[test]
    fn syntax_error_reports_position() {
        for (text, part) in [
            ("", "at the end: expected a field"),
            ("a", "at the end: expected one of ="),
            ("a=", "at the end: expected a value"),
            ("a=1 b=2", "at `b=2`: expected AND, OR or the end"),
            ("(a=1", "at the end: expected AND, OR or `)`"),
            ("a=1)", "at `)`"),
            ("a='x", "the closing ' is missing"),
            ("ü=1", "at `ü=1`: expected a field"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.reason == Reason::InvalidArgument && error.message.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn enforces_size_limits() {
        let many = |count: usize| vec!["a=1"; count].join(" OR ");
        let deep = |depth: usize| format!("{}a=1{}", "(".repeat(depth), ")".repeat(depth));
        let long = |length: usize| format!("a={}", "x".repeat(length - 2));
        for (at_limit, over_limit) in [
            (many(FILTER_COMPARISONS_MAX), many(FILTER_COMPARISONS_MAX + 1)),
            (deep(FILTER_DEPTH_MAX - 1), deep(FILTER_DEPTH_MAX)),
            (long(FILTER_BYTES_MAX), long(FILTER_BYTES_MAX + 1)),
        ] {
            assert!(parse(&at_limit).is_ok(), "{at_limit}");
            assert!(parse(&over_limit).expect_err("limit is exceeded").message.contains("at most"), "{over_limit}");
        }
    }
}
