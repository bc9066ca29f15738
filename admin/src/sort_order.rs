//! The order of a list, as the parameter `sort` of its address asks for it.

/// The order of the rows of a list.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub enum SortOrder {
    /// The order that the page chooses, such as the worst first.
    #[default]
    Default,
    /// By the names in the first column.
    Name,
    /// By a column of numbers, the highest first. Its key is made from the column's head, so each
    /// table has its own keys.
    Column(String),
}

impl SortOrder {
    /// Reads the value of the parameter.
    pub fn parse(text: &str) -> Self {
        match text {
            "" => Self::Default,
            "name" => Self::Name,
            key => Self::Column(key.to_owned()),
        }
    }

    /// The value that [`parse`](Self::parse) reads.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Default => "",
            Self::Name => "name",
            Self::Column(key) => key,
        }
    }
}
