//! Reads a text by SQL's rules: OR binds least, then AND, NOT, comparisons.
//!
//! Goes over the text once and never back, so that its cost is that of the text.

use super::cast::CastType;
use super::functions::Function;
use super::math::Math;
use super::names::Kind;
use super::path;
use super::token::{fail, tokens, Token};
use super::{
    Aggregate, BadExpr, Comparison, Is, Literal, Name, Node, Number, Pattern, Words, DEPTH_MAX, NODES_MAX,
    TEXT_BYTES_MAX,
};

#[derive(Clone, Copy)]
pub struct Bounds {
    text_bytes: usize,
    depth: usize,
    nodes: usize,
}

impl Bounds {
    pub const GIVEN: Self = Self {
        text_bytes: TEXT_BYTES_MAX,
        depth: DEPTH_MAX,
        nodes: NODES_MAX,
    };
    /// Several that were given may be joined, and are written with all their spaces.
    pub const RECEIVED: Self = Self {
        text_bytes: 8 * TEXT_BYTES_MAX,
        depth: 2 * DEPTH_MAX + 2,
        nodes: 4 * NODES_MAX,
    };
}

struct Parser<'a> {
    text: &'a str,
    words: Words,
    bounds: Bounds,
    tokens: Vec<(usize, Token)>,
    next: usize,
    depth: usize,
    nodes: usize,
}

/// A part with what is known of its value, and where it begins.
struct Part {
    node: Node,
    kind: Kind,
    at: usize,
}

type Parsed<T> = Result<T, BadExpr>;

pub fn parse(text: &str, words: Words, bounds: Bounds) -> Parsed<Node> {
    let mut parser = Parser::new(text, words, bounds)?;
    let whole = parser.any()?;
    let condition = parser.condition(whole)?;
    match parser.peek() {
        Token::End => Ok(condition),
        _ => Err(parser.expected("AND, OR or the end")),
    }
}

/// Any value.
pub fn formula(text: &str, words: Words, bounds: Bounds) -> Parsed<Node> {
    let mut parser = Parser::new(text, words, bounds)?;
    let whole = parser.any()?;
    match parser.peek() {
        Token::End => Ok(whole.node),
        _ => Err(parser.expected("the end")),
    }
}

/// Names with commas between them.
pub fn names(text: &str, words: Words) -> Parsed<Vec<Name>> {
    let mut parser = Parser::new(text, words, Bounds::GIVEN)?;
    let mut names = Vec::new();
    loop {
        let at = parser.at();
        let steps = parser.steps()?;
        if matches!(words, Words::Device | Words::Azure) && steps.iter().any(|step| path::is_subscript(step)) {
            return Err(parser.fail(at, "an array index is not allowed here; name the whole array"));
        }
        names.push(words.listed(&steps).map_err(|reason| parser.fail(at, reason))?);
        if !parser.sign(",") {
            break;
        }
    }
    match parser.peek() {
        Token::End => Ok(names),
        _ => Err(parser.expected("`,` or the end")),
    }
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, words: Words, bounds: Bounds) -> Parsed<Self> {
        if text.len() > bounds.text_bytes {
            let reason = format!("it has {} bytes, at most {} are allowed", text.len(), bounds.text_bytes);
            return Err(fail(text, 0, reason));
        }
        Ok(Self {
            text,
            words,
            bounds,
            tokens: tokens(text, words)?,
            next: 0,
            depth: 0,
            nodes: 0,
        })
    }

    fn peek(&self) -> &Token {
        &self.tokens[self.next].1
    }

    fn at(&self) -> usize {
        self.tokens[self.next].0
    }

    /// The last token stays.
    fn take(&mut self) -> Token {
        let token = self.peek().clone();
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        token
    }

    fn word(&mut self, word: &str) -> bool {
        let is = matches!(self.peek(), Token::Word(given) if given.eq_ignore_ascii_case(word));
        if is {
            self.take();
        }
        is
    }

    fn sign(&mut self, sign: &str) -> bool {
        let is = matches!(self.peek(), Token::Sign(given) if *given == sign);
        if is {
            self.take();
        }
        is
    }

    fn fail(&self, at: usize, reason: impl Into<String>) -> BadExpr {
        fail(self.text, at, reason)
    }

    fn expected(&self, what: &str) -> BadExpr {
        let hint = match self.peek() {
            Token::Sign("-") => "; a name that holds `-` is written in quotation marks, as tags.\"floor-2\"",
            Token::Sign("==") => "; equal is written =",
            Token::Sign("&&") => "; write AND",
            Token::Sign("||") => "; write OR",
            Token::Sign("+" | "*" | "/" | "%") => "; there is no arithmetic",
            _ => "",
        };
        self.fail(
            self.at(),
            format!("expected {what}, found {}{hint}", self.peek().told()),
        )
    }

    fn expect(&mut self, sign: &str) -> Parsed<()> {
        match self.sign(sign) {
            true => Ok(()),
            false => Err(self.expected(&format!("`{sign}`"))),
        }
    }

    fn part(&mut self, at: usize, kind: Kind, node: Node) -> Parsed<Part> {
        self.nodes += 1;
        if self.nodes > self.bounds.nodes {
            let reason = format!(
                "more than {} names, values and conditions are not allowed",
                self.bounds.nodes
            );
            return Err(self.fail(at, reason));
        }
        Ok(Part { node, kind, at })
    }

    fn deeper<T>(&mut self, inner: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == self.bounds.depth {
            let reason = format!(
                "more than {} levels within one another are not allowed",
                self.bounds.depth
            );
            return Err(self.fail(self.at(), reason));
        }
        self.depth += 1;
        let found = inner(self);
        self.depth -= 1;
        found
    }

    /// What can be true or false, because it is used as such.
    fn condition(&self, part: Part) -> Parsed<Node> {
        match part.kind {
            Kind::Bool | Kind::Unknown => Ok(part.node),
            kind => {
                let reason = format!(
                    "expected a condition, found `{}`, which is {}; compare it with something",
                    super::names::shown(&part.node.to_string()),
                    kind.told()
                );
                Err(self.fail(part.at, reason))
            }
        }
    }

    fn any(&mut self) -> Parsed<Part> {
        self.joined("or", Self::all, Node::Any)
    }

    fn all(&mut self) -> Parsed<Part> {
        self.joined("and", Self::not, Node::All)
    }

    fn joined(&mut self, by: &str, one: fn(&mut Self) -> Parsed<Part>, join: fn(Vec<Node>) -> Node) -> Parsed<Part> {
        let first = one(self)?;
        if !self.word(by) {
            return Ok(first);
        }
        let at = first.at;
        let mut nodes = vec![self.condition(first)?];
        loop {
            let next = one(self)?;
            nodes.push(self.condition(next)?);
            if !self.word(by) {
                return self.part(at, Kind::Bool, join(nodes));
            }
        }
    }

    fn not(&mut self) -> Parsed<Part> {
        let at = self.at();
        if !self.word("not") {
            return self.comparison();
        }
        let of = self.deeper(Self::not)?;
        let of = self.condition(of)?;
        self.part(at, Kind::Bool, Node::Not(Box::new(of)))
    }

    fn comparison(&mut self) -> Parsed<Part> {
        let left = self.amount()?;
        let (start, at) = (left.at, self.at());
        let comparison = match self.peek() {
            Token::Sign("=") => Comparison::Equal,
            Token::Sign("<>" | "!=") => Comparison::Unequal,
            Token::Sign("<") => Comparison::Less,
            Token::Sign("<=") => Comparison::LessOrEqual,
            Token::Sign(">") => Comparison::More,
            Token::Sign(">=") => Comparison::MoreOrEqual,
            Token::Word(_) => return self.worded(left),
            _ => return Ok(left),
        };
        self.take();
        let right = self.amount()?;
        let (of, with) = self.comparable(left, right, at)?;
        self.part(
            start,
            Kind::Bool,
            Node::Compare(Box::new(of), comparison, Box::new(with)),
        )
    }

    /// IS, IN, LIKE or BETWEEN, if one of them follows.
    fn worded(&mut self, left: Part) -> Parsed<Part> {
        let (start, at) = (left.at, self.at());
        if self.word("is") {
            let not = self.word("not");
            let is = match () {
                () if self.word("null") => Is::Null,
                () if self.word("true") => Is::True,
                () if self.word("false") => Is::False,
                () => return Err(self.expected("NULL, TRUE or FALSE")),
            };
            let node = Node::Is(Box::new(left.node), is);
            return self.negated(not, start, node);
        }
        let not = self.word("not");
        let node = if self.word("in") {
            self.among(left, at)?
        } else if self.words == Words::Azure && !not && self.word("nin") {
            let node = self.among(left, at)?;
            return self.negated(true, start, node);
        } else if self.word("like") {
            let Token::Text(pattern) = self.peek().clone() else {
                return Err(self.expected("a pattern such as 'pump-%'"));
            };
            if !matches!(left.kind, Kind::Text | Kind::Unknown) {
                return Err(self.fail(at, format!("LIKE is for text, and this is {}", left.kind.told())));
            }
            self.take();
            Node::Like(Box::new(left.node), Pattern::read(&pattern))
        } else if self.word("between") {
            let low = self.amount()?;
            if !self.word("and") {
                return Err(self.expected("AND and the highest value"));
            }
            let high = self.amount()?;
            let again = self.part(start, left.kind, left.node.clone())?;
            let (from, low) = self.comparable(left, low, at)?;
            let (to, high) = self.comparable(again, high, at)?;
            Node::All(vec![
                Node::Compare(Box::new(from), Comparison::MoreOrEqual, Box::new(low)),
                Node::Compare(Box::new(to), Comparison::LessOrEqual, Box::new(high)),
            ])
        } else if not {
            return Err(self.expected("IN, LIKE or BETWEEN"));
        } else {
            return Ok(left);
        };
        self.negated(not, start, node)
    }

    fn negated(&mut self, not: bool, at: usize, node: Node) -> Parsed<Part> {
        let part = self.part(at, Kind::Bool, node)?;
        match not {
            true => self.part(at, Kind::Bool, Node::Not(Box::new(part.node))),
            false => Ok(part),
        }
    }

    fn among(&mut self, mut left: Part, at: usize) -> Parsed<Node> {
        let close = match (self.words, self.peek()) {
            (Words::Azure, Token::Sign("[")) => "]",
            (_, Token::Sign("(")) => ")",
            _ => return Err(self.expected("a list such as ('a', 'b')")),
        };
        self.take();
        let mut list = Vec::new();
        loop {
            let item = self.operand()?;
            let (of, item) = self.comparable(left, item, at)?;
            list.push(item);
            left = Part {
                kind: kind_of(&of),
                node: of,
                at,
            };
            if !self.sign(",") {
                break;
            }
        }
        match self.sign(close) {
            true => Ok(Node::In(Box::new(left.node), list)),
            false => Err(self.expected(&format!("`,` or `{close}`"))),
        }
    }

    /// Refuses what can never be true, because that is a mistake; `at` is where they are compared.
    fn comparable(&self, left: Part, right: Part, at: usize) -> Parsed<(Node, Node)> {
        let left = self.translated(&right.node, left)?;
        let right = self.translated(&left.node, right)?;
        match (left.kind, right.kind) {
            (Kind::Unknown, _) | (_, Kind::Unknown) => {}
            (Kind::Version, Kind::Text) | (Kind::Text, Kind::Version) => {}
            (a, b) if a == b => {}
            (a, b) => {
                let reason = format!("{} is compared with {} here, which is never true", a.told(), b.told());
                return Err(self.fail(at, reason));
            }
        }
        Ok((left.node, right.node))
    }

    fn translated(&self, beside: &Node, part: Part) -> Parsed<Part> {
        let Node::Literal(Literal::Text(text)) = &part.node else {
            return Ok(part);
        };
        match self.words.literal(beside, text) {
            Ok(None) => Ok(part),
            Ok(Some(node)) => Ok(Part {
                kind: kind_of(&node),
                node,
                ..part
            }),
            Err(reason) => Err(self.fail(part.at, reason)),
        }
    }

    /// What can be compared. Only rules reckon.
    fn amount(&mut self) -> Parsed<Part> {
        match self.words {
            Words::Rule => self.reckoned(&[Math::Plus, Math::Minus], |parser| {
                parser.reckoned(&[Math::Times, Math::Over], Self::operand)
            }),
            _ => self.operand(),
        }
    }

    fn reckoned(&mut self, known: &[Math], one: fn(&mut Self) -> Parsed<Part>) -> Parsed<Part> {
        let mut left = one(self)?;
        loop {
            let math = match self.peek() {
                Token::Sign(sign) => known.iter().find(|math| math.sign() == *sign).copied(),
                _ => None,
            };
            let (Some(math), at) = (math, self.at()) else {
                return Ok(left);
            };
            if math == Math::Minus && !self.text[..at].ends_with(|c: char| c.is_whitespace() || c == ')') {
                let reason = "a minus stands between spaces; a name that holds `-` is written in quotation marks, as \
                              tags.\"floor-2\"";
                return Err(self.fail(at, reason));
            }
            self.take();
            let right = one(self)?;
            for part in [&left, &right] {
                if !matches!(part.kind, Kind::Number | Kind::Unknown) {
                    let reason = format!("`{}` is for numbers, and this is {}", math.sign(), part.kind.told());
                    return Err(self.fail(part.at, reason));
                }
            }
            let node = Node::Math(Box::new(left.node), math, Box::new(right.node));
            left = self.part(left.at, Kind::Number, node)?;
        }
    }

    fn operand(&mut self) -> Parsed<Part> {
        let at = self.at();
        let literal = match self.peek().clone() {
            Token::Sign("(") => {
                self.take();
                let inner = self.deeper(Self::any)?;
                self.expect(")")?;
                return Ok(Part { at, ..inner });
            }
            Token::Sign("-") => match self.tokens.get(self.next + 1) {
                Some((_, Token::Number(number))) => {
                    let number = number.negated();
                    self.take();
                    Literal::Number(number)
                }
                _ => return Err(self.expected("a name, a value or a function")),
            },
            Token::Number(number) => Literal::Number(number),
            Token::Text(text) => Literal::Text(text),
            Token::Word(word) if word.eq_ignore_ascii_case("true") => Literal::Bool(true),
            Token::Word(word) if word.eq_ignore_ascii_case("false") => Literal::Bool(false),
            Token::Word(word) if word.eq_ignore_ascii_case("null") => {
                let reason = "nothing is equal to NULL, not even NULL: write IS NULL or IS NOT NULL";
                return Err(self.fail(at, reason));
            }
            Token::Word(word) if is_keyword(&word) => return Err(self.expected("a name, a value or a function")),
            Token::Word(_) if matches!(self.tokens.get(self.next + 1), Some((_, Token::Sign("(")))) => {
                return self.function();
            }
            Token::Word(_) | Token::Quoted(_) => return self.name(),
            _ => return Err(self.expected("a name, a value or a function")),
        };
        self.take();
        let node = Node::Literal(literal);
        self.part(at, kind_of(&node), node)
    }

    fn function(&mut self) -> Parsed<Part> {
        let at = self.at();
        let Token::Word(name) = self.take() else {
            return Err(self.expected("a function"));
        };
        if let Some(what) = Aggregate::named(&name).filter(|_| self.words == Words::Rule) {
            return self.aggregate(at, what);
        }
        if name.eq_ignore_ascii_case("cast") {
            return self.cast(at);
        }
        let function = Function::named(&name, self.words).map_err(|reason| self.fail(at, reason))?;
        self.expect("(")?;
        let mut given = Vec::new();
        while !self.sign(")") {
            if !given.is_empty() && !self.sign(",") {
                return Err(self.expected("`,` or `)`"));
            }
            given.push(self.deeper(Self::any)?.node);
        }
        let (least, most) = function.takes();
        if !(least..=most).contains(&given.len()) {
            let more = if most > least { " or more" } else { "" };
            let reason = format!("{} takes {least}{more}, and is given {}", function.name(), given.len());
            return Err(self.fail(at, reason));
        }
        function.check(&given).map_err(|reason| self.fail(at, reason))?;
        self.part(at, function.kind(), Node::Call(function, given))
    }

    /// `CAST(body.t AS number)`
    fn cast(&mut self, at: usize) -> Parsed<Part> {
        self.expect("(")?;
        let of = self.deeper(Self::any)?.node;
        if !self.word("as") {
            return Err(self.expected("AS and a type, as in CAST(x AS number)"));
        }
        let to = match self.peek() {
            Token::Word(name) => CastType::named(name),
            _ => None,
        };
        let function = Function::Cast(to.ok_or_else(|| self.expected("number, text or boolean"))?);
        self.take();
        self.expect(")")?;
        self.part(at, function.kind(), Node::Call(function, vec![of]))
    }

    fn aggregate(&mut self, at: usize, what: Aggregate) -> Parsed<Part> {
        self.expect("(")?;
        let of = match what {
            Aggregate::Count if self.sign(")") => Node::Literal(Literal::Bool(true)),
            _ => {
                let of = self.deeper(Self::any)?.node;
                self.expect(")")?;
                of
            }
        };
        if of.has_aggregates() {
            let reason = format!("{} cannot be of what another function has gathered", what.name());
            return Err(self.fail(at, reason));
        }
        self.part(at, what.kind(), Node::Aggregate(what, Box::new(of), 0))
    }

    /// `tags.site`, `tags."floor-2"`, `tags['floor-2']`, `body[0].v`
    fn name(&mut self) -> Parsed<Part> {
        let at = self.at();
        let steps = self.steps()?;
        let node = self.words.name(&steps).map_err(|reason| self.fail(at, reason))?;
        self.part(at, kind_of(&node), node)
    }

    fn steps(&mut self) -> Parsed<Vec<String>> {
        let mut steps = Vec::new();
        loop {
            let (Token::Word(step) | Token::Quoted(step)) = self.peek().clone() else {
                return Err(self.expected("the next part of the name"));
            };
            self.take();
            steps.push(step);
            while self.sign("[") {
                let sign: i128 = if self.sign("-") { -1 } else { 1 };
                let step = match self.peek() {
                    Token::Text(step) if sign > 0 => Some(step.clone()),
                    Token::Number(Number::Whole(index)) => i32::try_from(sign * index).ok().map(path::subscript),
                    _ => None,
                };
                let step =
                    step.ok_or_else(|| self.expected("an array index, or the next part of the name between ' and '"))?;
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

fn kind_of(node: &Node) -> Kind {
    match node {
        Node::Literal(Literal::Bool(_)) => Kind::Bool,
        Node::Literal(Literal::Number(_)) => Kind::Number,
        Node::Literal(Literal::Text(_)) => Kind::Text,
        Node::Name(name) => name.root.kind(),
        Node::Call(function, _) => function.kind(),
        Node::Math(..) => Kind::Number,
        Node::Aggregate(what, ..) => what.kind(),
        _ => Kind::Bool,
    }
}

pub fn is_keyword(word: &str) -> bool {
    const KEYWORDS: [&str; 8] = ["and", "or", "not", "in", "is", "like", "between", "nin"];
    KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}
