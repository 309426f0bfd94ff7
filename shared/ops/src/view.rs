//! The output of a verb before it is formatted: a JSON document for programs, and human-readable
//! sections.

use crate::documents::Document;
use serde_json::Value;

/// Name suffixes of the fields that hold 64-bit numbers, which are strings in JSON.
const LONG_FIELD_SUFFIXES: [&str; 9] = [
    "token",
    "session",
    "version",
    "term",
    "index",
    "committed",
    "applied",
    "epoch",
    "incarnation",
];

/// Maximum number of characters of a payload or a value in a table with many rows.
const CELL_CHARS_MAX: usize = 60;

/// The output of a verb, from which every output format is rendered.
#[derive(Debug, Clone)]
pub struct View {
    /// The document for machine-readable output.
    pub document: Document,
    /// The sections of the human-readable output, in order.
    pub sections: Vec<Section>,
    /// Sections to show on a terminal instead of `sections`, whose layout scripts rely on.
    pub terminal_sections: Option<Vec<Section>>,
    /// The names that `-o name` prints.
    pub names: Vec<String>,
}

/// A section of the human-readable output.
#[derive(Debug, Clone)]
pub enum Section {
    /// A table with column headings.
    Table(Table),
    /// A list of labeled values, printed one per line.
    Fields(Vec<(&'static str, Cell)>),
    /// One line without a heading, in a stream of lines.
    Line(Vec<Cell>),
    /// A line of explanatory text, which `-o plain` omits.
    Note(String),
}

/// A table of human-readable output, with column headings.
#[derive(Debug, Clone, Default)]
pub struct Table {
    /// Names of the columns.
    pub columns: Vec<&'static str>,
    /// One row per record.
    pub rows: Vec<Vec<Cell>>,
    /// Display rules by column heading. `-o plain` ignores them and prints every column unchanged.
    pub for_people: Vec<(&'static str, Look)>,
}

/// A rule for displaying a column in human-readable output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// Hides the column if the terminal is too narrow. Columns marked first are hidden first.
    Spare,
    /// Hides the column if all its cells are empty or zero.
    IfAny,
    /// Hides the column.
    Hidden,
    /// Shows the column under this heading instead.
    Headed(&'static str),
    /// Replaces cell texts according to these `(original, replacement)` pairs.
    Worded(&'static [(&'static str, &'static str)]),
}

/// A value in a table.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    /// A text, aligned to the left.
    Text(String),
    /// A text, padded with spaces to this width.
    Padded(String, usize),
    /// A number, aligned to the right.
    Number(u64),
    /// A number with this many decimal places, aligned to the right.
    Decimal(f64, usize),
    /// A duration in milliseconds, aligned to the right.
    Ms(u64),
    /// A duration in microseconds, aligned to the right.
    Us(u64),
    /// A state that is good, bad or neutral.
    State(String, Severity),
    /// An unknown value.
    None,
}

/// Whether a state is good or bad, which determines its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// A healthy state, shown in green.
    Good,
    /// A neutral state, shown without colour.
    Plain,
    /// An unhealthy state, shown in red.
    Bad,
}

impl Cell {
    /// Creates a text cell.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    /// Creates a cell from an optional value, or an unknown cell if the value is `None`.
    pub fn from_option<T>(value: Option<T>, cell: impl FnOnce(T) -> Self) -> Self {
        value.map_or(Self::None, cell)
    }

    /// Creates a cell with the beginning of `text`, for a table with many rows. `is_truncated` says
    /// that `text` is already incomplete, so it always gets an ellipsis.
    pub fn shortened(text: &str, is_truncated: bool) -> Self {
        match text.char_indices().nth(CELL_CHARS_MAX) {
            Some((end, _)) => Self::text(format!("{}…", text.get(..end).unwrap_or_default())),
            None if is_truncated => Self::text(format!("{text}…")),
            None => Self::text(text),
        }
    }

    /// Creates a cell for a payload or a value that is given either as text or in base64.
    pub fn text_or_base64(text: Option<&str>, base64: Option<&str>) -> Self {
        let encoded = base64.map(|base64| format!("base64:{base64}"));
        Self::from_option(text.map(str::to_owned).or(encoded), Self::Text)
    }

    /// Creates a cell from a JSON field. The suffix of the field name, such as `_ms`, determines
    /// the unit.
    fn from_field(name: &str, value: &Value) -> Self {
        match value {
            Value::Null | Value::Object(_) => Self::None,
            Value::Bool(yes) => {
                let (word, severity) =
                    if *yes { ("yes", Severity::Good) } else { ("no", Severity::Bad) };
                let is_good = matches!(name, "live" | "valid");
                Self::State(word.to_owned(), if is_good { severity } else { Severity::Plain })
            }
            Value::Number(number) => match number.as_u64() {
                Some(ms) if name.ends_with("_ms") => Self::Ms(ms),
                Some(us) if name.ends_with("_us") => Self::Us(us),
                Some(count) => Self::Number(count),
                None => Self::from_option(number.as_f64(), |number| Self::Decimal(number, 1)),
            },
            Value::String(text) => match text.parse() {
                Ok(number) if LONG_FIELD_SUFFIXES.iter().any(|long| name.ends_with(long)) => {
                    Self::Number(number)
                }
                _ => Self::text(text),
            },
            Value::Array(all) if all.is_empty() => Self::None,
            Value::Array(all) => Self::text(join_with_commas(all.iter().filter_map(Value::as_str))),
        }
    }
}

/// Joins texts with commas. A text that contains a comma or a quote is quoted as in JSON, so that
/// it cannot be mistaken for two items.
pub fn join_with_commas<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let one = |text: &str| {
        if text.contains([',', '"']) { Value::from(text).to_string() } else { text.to_owned() }
    };
    texts.into_iter().map(one).collect::<Vec<_>>().join(",")
}

impl Table {
    /// Creates an empty table with these column headings.
    pub fn new(columns: &[&'static str]) -> Self {
        Self { columns: columns.to_vec(), ..Self::default() }
    }

    /// Creates a table with one row per document.
    ///
    /// As with `kubectl -o custom-columns`, each column is a heading and the path of a field:
    /// `NODE:node,LEADER:leader.node`. A column without a path must be filled with [`Table::fill`].
    pub fn from_documents<'a>(
        documents: impl IntoIterator<Item = &'a Value>,
        columns: &'static str,
    ) -> Self {
        let columns = columns.split(',').map(|one| one.split_once(':').unwrap_or((one, "")));
        let cell = |document: &Value, path: &str| {
            let value = path.split('.').try_fold(document, |value, name| value.get(name));
            value.map_or(Cell::None, |value| Cell::from_field(path, value))
        };
        let row = |document| columns.clone().map(|(_, path)| cell(document, path)).collect();
        Self {
            rows: documents.into_iter().map(row).collect(),
            columns: columns.clone().map(|(heading, _)| heading).collect(),
            for_people: Vec::new(),
        }
    }

    /// Applies a display rule to the columns in `headings`, a comma-separated list.
    #[must_use]
    pub fn style_columns(mut self, headings: &'static str, look: Look) -> Self {
        self.for_people.extend(headings.split(',').map(|heading| (heading, look)));
        self
    }

    /// Fills the column with this heading with `cells`, starting at the first row.
    #[must_use]
    pub fn fill(mut self, heading: &str, cells: impl IntoIterator<Item = Cell>) -> Self {
        let at = self.columns.iter().position(|column| *column == heading);
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            if let Some(place) = at.and_then(|at| row.get_mut(at)) {
                *place = cell;
            }
        }
        self
    }

    /// Adds the columns of a table that has the same rows.
    #[must_use]
    pub fn with_columns_from(mut self, more: Self) -> Self {
        self.columns.extend(more.columns);
        self.rows.iter_mut().zip(more.rows).for_each(|(row, cells)| row.extend(cells));
        self
    }

    /// Adds a row.
    pub fn push_row(&mut self, cells: impl IntoIterator<Item = Cell>) {
        self.rows.push(cells.into_iter().collect());
    }
}

impl From<Document> for View {
    fn from(document: Document) -> Self {
        Self { document, sections: Vec::new(), terminal_sections: None, names: Vec::new() }
    }
}

impl View {
    /// Creates a view that has only a document, and no human-readable sections.
    pub fn document(kind: &'static str, fields: Value) -> Self {
        Document::new(kind, fields).into()
    }

    /// Creates a view of a list whose items all have the kind `item_kind`.
    pub fn list(
        kind: &'static str,
        item_kind: &'static str,
        items: impl IntoIterator<Item = Value>,
    ) -> Self {
        Document::list(kind, item_kind, items).into()
    }

    /// Adds a table of the document, or of the items of a list: see [`Table::from_documents`].
    #[must_use]
    pub fn with_column_table(self, columns: &'static str) -> Self {
        let table = Table::from_documents(self.document.records(), columns);
        self.table(table)
    }

    /// Applies a display rule to columns of every table in `sections`. See
    /// [`Table::style_columns`].
    #[must_use]
    pub fn style_columns(mut self, headings: &'static str, look: Look) -> Self {
        for section in &mut self.sections {
            if let Section::Table(table) = section {
                *table = std::mem::take(table).style_columns(headings, look);
            }
        }
        self
    }

    /// Adds the first row of a table vertically, with one line per column.
    #[must_use]
    pub fn with_vertical_table(self, table: Table) -> Self {
        let cells = table.rows.into_iter().next().unwrap_or_default();
        self.fields(table.columns.into_iter().zip(cells).collect())
    }

    /// Selects the field of the document, or of each list item, that `-o name` prints.
    #[must_use]
    pub fn with_name_field(mut self, field: &str) -> Self {
        let records = self.document.records().iter();
        let names = records.filter_map(|one| Some(one.get(field)?.as_str()?.to_owned()));
        self.names = names.collect();
        self
    }

    /// Adds a table.
    #[must_use]
    pub fn table(mut self, table: Table) -> Self {
        self.sections.push(Section::Table(table));
        self
    }

    /// Adds a section with one line per field.
    #[must_use]
    pub fn fields(mut self, fields: Vec<(&'static str, Cell)>) -> Self {
        self.sections.push(Section::Fields(fields));
        self
    }

    /// Adds a line without a heading.
    #[must_use]
    pub fn line(mut self, cells: Vec<Cell>) -> Self {
        self.sections.push(Section::Line(cells));
        self
    }

    /// Appends a line of explanatory text, which `-o plain` omits.
    #[must_use]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        let note = Section::Note(text.into());
        if let Some(sections) = &mut self.terminal_sections {
            sections.push(note.clone());
        }
        self.sections.push(note);
        self
    }

    /// Sets the sections to show on a terminal instead of the regular ones. Notes that are added
    /// later appear in both.
    #[must_use]
    pub fn with_terminal_sections(self, sections: Vec<Section>) -> Self {
        Self { terminal_sections: Some(sections), ..self }
    }

    /// Adds names for `-o name`.
    #[must_use]
    pub fn names(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.names.extend(names);
        self
    }
}
