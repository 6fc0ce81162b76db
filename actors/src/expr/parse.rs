//! Recursive-descent parser for expressions, with SQL precedence: OR binds weakest, then AND, NOT and comparisons.
//!
//! The parser never backtracks, so its cost is linear in the length of the text.

use super::cast::CastType;
use super::functions::Function;
use super::math::ArithmeticOp;
use super::names::StaticType;
use super::token::{fail, tokens, ExprToken};
use super::{
    path, Aggregate, ComparisonOp, ExprDialect, ExprNode, ExprNumber, ExprParseError, FieldPath, IsPredicate, Literal,
    Pattern, DEPTH_MAX, NODES_MAX, TEXT_BYTES_MAX,
};

#[derive(Clone, Copy)]
pub struct ParseLimits {
    text_bytes: usize,
    depth: usize,
    nodes: usize,
}

impl ParseLimits {
    pub const USER_INPUT: Self = Self {
        text_bytes: TEXT_BYTES_MAX,
        depth: DEPTH_MAX,
        nodes: NODES_MAX,
    };
    /// Limits for expressions received from another node. They are higher because several user expressions may be
    /// combined, and the canonical text adds spaces.
    pub const RECEIVED: Self = Self {
        text_bytes: 8 * TEXT_BYTES_MAX,
        depth: 2 * DEPTH_MAX + 2,
        nodes: 4 * NODES_MAX,
    };
}

struct Parser<'a> {
    text: &'a str,
    words: ExprDialect,
    bounds: ParseLimits,
    tokens: Vec<(usize, ExprToken)>,
    next: usize,
    depth: usize,
    nodes: usize,
}

/// A parsed subexpression with its static type and its byte offset in the text.
struct TypedNode {
    node: ExprNode,
    kind: StaticType,
    at: usize,
}

type ParseResult<T> = Result<T, ExprParseError>;

pub fn parse(text: &str, dialect: ExprDialect, limits: ParseLimits) -> ParseResult<ExprNode> {
    let mut parser = Parser::new(text, dialect, limits)?;
    let root = parser.any()?;
    let condition = parser.condition(root)?;
    match parser.peek() {
        ExprToken::End => Ok(condition),
        _ => Err(parser.expected("AND, OR or the end of the expression")),
    }
}

/// Parses an expression of any type, not only a condition.
pub fn formula(text: &str, dialect: ExprDialect, limits: ParseLimits) -> ParseResult<ExprNode> {
    let mut parser = Parser::new(text, dialect, limits)?;
    let root = parser.any()?;
    match parser.peek() {
        ExprToken::End => Ok(root.node),
        _ => Err(parser.expected("the end of the expression")),
    }
}

/// Parses a comma-separated list of field names.
pub fn names(text: &str, dialect: ExprDialect) -> ParseResult<Vec<FieldPath>> {
    let mut parser = Parser::new(text, dialect, ParseLimits::USER_INPUT)?;
    let mut names = Vec::new();
    loop {
        let at = parser.at();
        let steps = parser.steps()?;
        if matches!(dialect, ExprDialect::Device | ExprDialect::Azure)
            && steps.iter().any(|step| path::is_subscript(step))
        {
            return Err(parser.fail(at, "an array index is not allowed here; name the whole array"));
        }
        names.push(dialect.list_item(&steps).map_err(|reason| parser.fail(at, reason))?);
        if !parser.sign(",") {
            break;
        }
    }
    match parser.peek() {
        ExprToken::End => Ok(names),
        _ => Err(parser.expected("`,` or the end of the list")),
    }
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, dialect: ExprDialect, limits: ParseLimits) -> ParseResult<Self> {
        if text.len() > limits.text_bytes {
            let reason = format!(
                "the expression has {} bytes, at most {} are allowed",
                text.len(),
                limits.text_bytes
            );
            return Err(fail(text, 0, reason));
        }
        Ok(Self {
            text,
            words: dialect,
            bounds: limits,
            tokens: tokens(text, dialect)?,
            next: 0,
            depth: 0,
            nodes: 0,
        })
    }

    fn peek(&self) -> &ExprToken {
        &self.tokens[self.next].1
    }

    fn at(&self) -> usize {
        self.tokens[self.next].0
    }

    /// Consumes the current token. Never advances past the final `End` token.
    fn take(&mut self) -> ExprToken {
        let token = self.peek().clone();
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        token
    }

    fn word(&mut self, word: &str) -> bool {
        let matched = matches!(self.peek(), ExprToken::Word(token) if token.eq_ignore_ascii_case(word));
        if matched {
            self.take();
        }
        matched
    }

    fn sign(&mut self, sign: &str) -> bool {
        let matched = matches!(self.peek(), ExprToken::Symbol(token) if *token == sign);
        if matched {
            self.take();
        }
        matched
    }

    fn fail(&self, at: usize, reason: impl Into<String>) -> ExprParseError {
        fail(self.text, at, reason)
    }

    fn expected(&self, what: &str) -> ExprParseError {
        let hint = match self.peek() {
            ExprToken::Symbol("-") => "; quote a name that contains `-`, as in tags.\"floor-2\"",
            ExprToken::Symbol("==") => "; use = to test for equality",
            ExprToken::Symbol("&&") => "; use AND",
            ExprToken::Symbol("||") => "; use OR",
            ExprToken::Symbol("+" | "*" | "/" | "%") => "; arithmetic is not supported here",
            _ => "",
        };
        self.fail(
            self.at(),
            format!("expected {what}, found {}{hint}", self.peek().describe()),
        )
    }

    fn expect(&mut self, sign: &str) -> ParseResult<()> {
        if self.sign(sign) {
            Ok(())
        } else {
            Err(self.expected(&format!("`{sign}`")))
        }
    }

    fn part(&mut self, at: usize, kind: StaticType, node: ExprNode) -> ParseResult<TypedNode> {
        self.nodes += 1;
        if self.nodes > self.bounds.nodes {
            let reason = format!(
                "the expression has more than {} names, values and conditions",
                self.bounds.nodes
            );
            return Err(self.fail(at, reason));
        }
        Ok(TypedNode { node, kind, at })
    }

    fn nested<T>(&mut self, inner: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<T> {
        if self.depth == self.bounds.depth {
            let reason = format!("the expression is nested more than {} levels deep", self.bounds.depth);
            return Err(self.fail(self.at(), reason));
        }
        self.depth += 1;
        let found = inner(self);
        self.depth -= 1;
        found
    }

    /// Checks that a subexpression used as a condition can be boolean.
    fn condition(&self, part: TypedNode) -> ParseResult<ExprNode> {
        match part.kind {
            StaticType::Bool | StaticType::Unknown => Ok(part.node),
            kind => {
                let reason = format!(
                    "expected a condition, found `{}`, which is {}; compare it with a value",
                    super::names::excerpt(&part.node.to_string()),
                    kind.description()
                );
                Err(self.fail(part.at, reason))
            }
        }
    }

    fn any(&mut self) -> ParseResult<TypedNode> {
        self.logical_chain("or", Self::all, ExprNode::Any)
    }

    fn all(&mut self) -> ParseResult<TypedNode> {
        self.logical_chain("and", Self::not, ExprNode::All)
    }

    fn logical_chain(
        &mut self,
        keyword: &str,
        parse_operand: fn(&mut Self) -> ParseResult<TypedNode>,
        join: fn(Vec<ExprNode>) -> ExprNode,
    ) -> ParseResult<TypedNode> {
        let first = parse_operand(self)?;
        if !self.word(keyword) {
            return Ok(first);
        }
        let at = first.at;
        let mut nodes = vec![self.condition(first)?];
        loop {
            let next = parse_operand(self)?;
            nodes.push(self.condition(next)?);
            if !self.word(keyword) {
                return self.part(at, StaticType::Bool, join(nodes));
            }
        }
    }

    fn not(&mut self) -> ParseResult<TypedNode> {
        let at = self.at();
        if !self.word("not") {
            return self.comparison();
        }
        let of = self.nested(Self::not)?;
        let of = self.condition(of)?;
        self.part(at, StaticType::Bool, ExprNode::Not(Box::new(of)))
    }

    fn comparison(&mut self) -> ParseResult<TypedNode> {
        let left = self.arithmetic()?;
        let (start, at) = (left.at, self.at());
        let comparison = match self.peek() {
            ExprToken::Symbol("=") => ComparisonOp::Equal,
            ExprToken::Symbol("<>" | "!=") => ComparisonOp::NotEqual,
            ExprToken::Symbol("<") => ComparisonOp::Less,
            ExprToken::Symbol("<=") => ComparisonOp::LessOrEqual,
            ExprToken::Symbol(">") => ComparisonOp::Greater,
            ExprToken::Symbol(">=") => ComparisonOp::GreaterOrEqual,
            ExprToken::Word(_) => return self.keyword_predicate(left),
            _ => return Ok(left),
        };
        self.take();
        let right = self.arithmetic()?;
        let (of, with) = self.check_comparable(left, right, at)?;
        self.part(
            start,
            StaticType::Bool,
            ExprNode::Compare(Box::new(of), comparison, Box::new(with)),
        )
    }

    /// Parses an IS, IN, LIKE or BETWEEN predicate, if one follows.
    fn keyword_predicate(&mut self, left: TypedNode) -> ParseResult<TypedNode> {
        let (start, at) = (left.at, self.at());
        if self.word("is") {
            let not = self.word("not");
            let is = match () {
                () if self.word("null") => IsPredicate::Null,
                () if self.word("true") => IsPredicate::True,
                () if self.word("false") => IsPredicate::False,
                () => return Err(self.expected("NULL, TRUE or FALSE")),
            };
            let node = ExprNode::IsPredicate(Box::new(left.node), is);
            return self.negated(not, start, node);
        }
        let not = self.word("not");
        let node = if self.word("in") {
            self.in_list(left, at)?
        } else if self.words == ExprDialect::Azure && !not && self.word("nin") {
            let node = self.in_list(left, at)?;
            return self.negated(true, start, node);
        } else if self.word("like") {
            let ExprToken::Text(pattern) = self.peek().clone() else {
                return Err(self.expected("a pattern such as 'pump-%'"));
            };
            if !matches!(left.kind, StaticType::Text | StaticType::Unknown) {
                return Err(self.fail(at, format!("LIKE requires text, found {}", left.kind.description())));
            }
            self.take();
            ExprNode::Like(Box::new(left.node), Pattern::parse(&pattern))
        } else if self.word("between") {
            let low = self.arithmetic()?;
            if !self.word("and") {
                return Err(self.expected("AND and the upper bound"));
            }
            let high = self.arithmetic()?;
            let left_copy = self.part(start, left.kind, left.node.clone())?;
            let (from, low) = self.check_comparable(left, low, at)?;
            let (to, high) = self.check_comparable(left_copy, high, at)?;
            ExprNode::All(vec![
                ExprNode::Compare(Box::new(from), ComparisonOp::GreaterOrEqual, Box::new(low)),
                ExprNode::Compare(Box::new(to), ComparisonOp::LessOrEqual, Box::new(high)),
            ])
        } else if not {
            return Err(self.expected("IN, LIKE or BETWEEN"));
        } else {
            return Ok(left);
        };
        self.negated(not, start, node)
    }

    fn negated(&mut self, not: bool, at: usize, node: ExprNode) -> ParseResult<TypedNode> {
        let part = self.part(at, StaticType::Bool, node)?;
        if not {
            self.part(at, StaticType::Bool, ExprNode::Not(Box::new(part.node)))
        } else {
            Ok(part)
        }
    }

    fn in_list(&mut self, mut left: TypedNode, at: usize) -> ParseResult<ExprNode> {
        let close = match (self.words, self.peek()) {
            (ExprDialect::Azure, ExprToken::Symbol("[")) => "]",
            (_, ExprToken::Symbol("(")) => ")",
            _ => return Err(self.expected("a list such as ('a', 'b')")),
        };
        self.take();
        let mut list = Vec::new();
        loop {
            let item = self.operand()?;
            let (of, item) = self.check_comparable(left, item, at)?;
            list.push(item);
            left = TypedNode {
                kind: kind_of(&of),
                node: of,
                at,
            };
            if !self.sign(",") {
                break;
            }
        }
        if self.sign(close) {
            Ok(ExprNode::In(Box::new(left.node), list))
        } else {
            Err(self.expected(&format!("`,` or `{close}`")))
        }
    }

    /// Rejects a comparison of incompatible types, which can never be true. `at` is the offset of the operator.
    fn check_comparable(&self, left: TypedNode, right: TypedNode, at: usize) -> ParseResult<(ExprNode, ExprNode)> {
        let left = self.translate_literal(&right.node, left)?;
        let right = self.translate_literal(&left.node, right)?;
        match (left.kind, right.kind) {
            (StaticType::Unknown, _) | (_, StaticType::Unknown) => {}
            (StaticType::Version, StaticType::Text) | (StaticType::Text, StaticType::Version) => {}
            (a, b) if a == b => {}
            (a, b) => {
                let reason = format!("comparing {} with {} is never true", a.description(), b.description());
                return Err(self.fail(at, reason));
            }
        }
        Ok((left.node, right.node))
    }

    fn translate_literal(&self, other: &ExprNode, part: TypedNode) -> ParseResult<TypedNode> {
        let ExprNode::Literal(Literal::Text(text)) = &part.node else {
            return Ok(part);
        };
        match self.words.literal(other, text) {
            Ok(None) => Ok(part),
            Ok(Some(node)) => Ok(TypedNode {
                kind: kind_of(&node),
                node,
                ..part
            }),
            Err(reason) => Err(self.fail(part.at, reason)),
        }
    }

    /// Parses one side of a comparison. Only rules support arithmetic.
    fn arithmetic(&mut self) -> ParseResult<TypedNode> {
        match self.words {
            ExprDialect::Rule => self.binary_chain(&[ArithmeticOp::Plus, ArithmeticOp::Minus], |parser| {
                parser.binary_chain(&[ArithmeticOp::Times, ArithmeticOp::Divide], Self::operand)
            }),
            _ => self.operand(),
        }
    }

    fn binary_chain(
        &mut self,
        operators: &[ArithmeticOp],
        parse_operand: fn(&mut Self) -> ParseResult<TypedNode>,
    ) -> ParseResult<TypedNode> {
        let mut left = parse_operand(self)?;
        loop {
            let math = match self.peek() {
                ExprToken::Symbol(sign) => operators.iter().find(|math| math.symbol() == *sign).copied(),
                _ => None,
            };
            let (Some(math), at) = (math, self.at()) else {
                return Ok(left);
            };
            if math == ArithmeticOp::Minus && !self.text[..at].ends_with(|c: char| c.is_whitespace() || c == ')') {
                let reason = "put spaces around a minus sign; quote a name that contains `-`, as in tags.\"floor-2\"";
                return Err(self.fail(at, reason));
            }
            self.take();
            let right = parse_operand(self)?;
            for part in [&left, &right] {
                if !matches!(part.kind, StaticType::Number | StaticType::Unknown) {
                    let reason = format!(
                        "`{}` requires numbers, found {}",
                        math.symbol(),
                        part.kind.description()
                    );
                    return Err(self.fail(part.at, reason));
                }
            }
            let node = ExprNode::Math(Box::new(left.node), math, Box::new(right.node));
            left = self.part(left.at, StaticType::Number, node)?;
        }
    }

    fn operand(&mut self) -> ParseResult<TypedNode> {
        let at = self.at();
        let literal = match self.peek().clone() {
            ExprToken::Symbol("(") => {
                self.take();
                let inner = self.nested(Self::any)?;
                self.expect(")")?;
                return Ok(TypedNode { at, ..inner });
            }
            ExprToken::Symbol("-") => match self.tokens.get(self.next + 1) {
                Some((_, ExprToken::Number(number))) => {
                    let number = number.negated();
                    self.take();
                    Literal::Number(number)
                }
                _ => return Err(self.expected("a name, a value or a function")),
            },
            ExprToken::Number(number) => Literal::Number(number),
            ExprToken::Text(text) => Literal::Text(text),
            ExprToken::Word(word) if word.eq_ignore_ascii_case("true") => Literal::Bool(true),
            ExprToken::Word(word) if word.eq_ignore_ascii_case("false") => Literal::Bool(false),
            ExprToken::Word(word) if word.eq_ignore_ascii_case("null") => {
                let reason = "a comparison with NULL is never true; use IS NULL or IS NOT NULL";
                return Err(self.fail(at, reason));
            }
            ExprToken::Word(word) if is_keyword(&word) => return Err(self.expected("a name, a value or a function")),
            ExprToken::Word(_) if matches!(self.tokens.get(self.next + 1), Some((_, ExprToken::Symbol("(")))) => {
                return self.function();
            }
            ExprToken::Word(_) | ExprToken::Quoted(_) => return self.name(),
            _ => return Err(self.expected("a name, a value or a function")),
        };
        self.take();
        let node = ExprNode::Literal(literal);
        self.part(at, kind_of(&node), node)
    }

    fn function(&mut self) -> ParseResult<TypedNode> {
        let at = self.at();
        let ExprToken::Word(name) = self.take() else {
            return Err(self.expected("a function"));
        };
        if let Some(aggregate) = Aggregate::from_name(&name).filter(|_| self.words == ExprDialect::Rule) {
            return self.aggregate(at, aggregate);
        }
        if name.eq_ignore_ascii_case("conforms") && self.words == ExprDialect::Rule {
            self.expect("(")?;
            self.expect(")")?;
            return self.part(at, StaticType::Bool, super::Expr::member(super::CONFORMS).0);
        }
        if name.eq_ignore_ascii_case("cast") {
            return self.cast(at);
        }
        let function = Function::from_name(&name, self.words).map_err(|reason| self.fail(at, reason))?;
        self.expect("(")?;
        let mut args = Vec::new();
        while !self.sign(")") {
            if !args.is_empty() && !self.sign(",") {
                return Err(self.expected("`,` or `)`"));
            }
            args.push(self.nested(Self::any)?.node);
        }
        let (min, max) = function.arity();
        if !(min..=max).contains(&args.len()) {
            let more = if max > min { " or more" } else { "" };
            let reason = format!(
                "wrong number of arguments: {} takes {min}{more}, found {}",
                function.name(),
                args.len()
            );
            return Err(self.fail(at, reason));
        }
        function.check(&args).map_err(|reason| self.fail(at, reason))?;
        self.part(at, function.kind(), ExprNode::Call(function, args))
    }

    /// `CAST(body.t AS number)`
    fn cast(&mut self, at: usize) -> ParseResult<TypedNode> {
        self.expect("(")?;
        let argument = self.nested(Self::any)?.node;
        if !self.word("as") {
            return Err(self.expected("AS and a type, as in CAST(x AS number)"));
        }
        let to = match self.peek() {
            ExprToken::Word(name) => CastType::from_name(name),
            _ => None,
        };
        let function = Function::Cast(to.ok_or_else(|| self.expected("number, text or boolean"))?);
        self.take();
        self.expect(")")?;
        self.part(at, function.kind(), ExprNode::Call(function, vec![argument]))
    }

    fn aggregate(&mut self, at: usize, mut aggregate: Aggregate) -> ParseResult<TypedNode> {
        self.expect("(")?;
        let argument = match aggregate {
            Aggregate::Count if self.sign(")") => ExprNode::Literal(Literal::Bool(true)),
            _ => {
                let argument = self.nested(Self::any)?.node;
                if let Aggregate::PredictLinear(ahead_ms) = &mut aggregate {
                    *ahead_ms = self.horizon()?;
                }
                self.expect(")")?;
                argument
            }
        };
        if argument.has_aggregates() {
            let reason = format!(
                "the argument of {} must not contain another aggregate function",
                aggregate.name()
            );
            return Err(self.fail(at, reason));
        }
        self.part(
            at,
            aggregate.kind(),
            ExprNode::Aggregate(aggregate, Box::new(argument), 0),
        )
    }

    /// The second argument of `predict_linear` in milliseconds: a duration, or seconds as in Prometheus.
    fn horizon(&mut self) -> ParseResult<u64> {
        const DAYS_MAX: u64 = 3650;
        let duration = match (self.sign(","), self.peek()) {
            (true, ExprToken::Text(text)) => {
                Some(crate::wire::duration::parse(text.trim()).map_err(|reason| self.fail(self.at(), reason))?)
            }
            (true, ExprToken::Number(seconds)) => std::time::Duration::try_from_secs_f64(seconds.to_f64()).ok(),
            _ => None,
        };
        let duration = duration.filter(|duration| duration.as_secs() <= DAYS_MAX * 86_400);
        let duration = duration.ok_or_else(|| {
            self.expected(&format!(
                "a time of up to {DAYS_MAX} days, as in predict_linear(x, '7d')"
            ))
        })?;
        self.take();
        Ok(duration.as_millis() as u64)
    }

    /// `tags.site`, `tags."floor-2"`, `tags['floor-2']`, `body[0].v`
    fn name(&mut self) -> ParseResult<TypedNode> {
        let at = self.at();
        let steps = self.steps()?;
        let node = self.words.name(&steps).map_err(|reason| self.fail(at, reason))?;
        self.part(at, kind_of(&node), node)
    }

    fn steps(&mut self) -> ParseResult<Vec<String>> {
        let mut steps = Vec::new();
        loop {
            let (ExprToken::Word(step) | ExprToken::Quoted(step)) = self.peek().clone() else {
                return Err(self.expected("the next part of the name"));
            };
            self.take();
            steps.push(step);
            while self.sign("[") {
                let sign: i128 = if self.sign("-") { -1 } else { 1 };
                let step = match self.peek() {
                    ExprToken::Text(step) if sign > 0 => Some(step.clone()),
                    ExprToken::Number(ExprNumber::Integer(index)) => {
                        i32::try_from(sign * index).ok().map(path::subscript)
                    }
                    _ => None,
                };
                let step =
                    step.ok_or_else(|| self.expected("an array index, or the next part of the name in single quotes"))?;
                self.take();
                self.expect("]")?;
                steps.push(step);
            }
            if !self.sign(".") {
                return Ok(steps);
            }
        }
    }
}

fn kind_of(node: &ExprNode) -> StaticType {
    match node {
        ExprNode::Literal(Literal::Bool(_)) => StaticType::Bool,
        ExprNode::Literal(Literal::Number(_)) => StaticType::Number,
        ExprNode::Literal(Literal::Text(_)) => StaticType::Text,
        ExprNode::Name(name) => name.root.kind(),
        ExprNode::Call(function, _) => function.kind(),
        ExprNode::Math(..) => StaticType::Number,
        ExprNode::Aggregate(what, ..) => what.kind(),
        _ => StaticType::Bool,
    }
}

pub fn is_keyword(word: &str) -> bool {
    const KEYWORDS: [&str; 8] = ["and", "or", "not", "in", "is", "like", "between", "nin"];
    KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}
