//! A macro for types that are written and stored as text.

/// Implements `FromStr`, `TryFrom<String>` and the conversion into `String` for a type that has `Display` and
/// `fn parse(&str) -> Result<Self, $error>`. Serde's `try_from = "String"` and `into = "String"` need the last two.
#[macro_export]
macro_rules! string_conversions {
    ($name:ty, $error:ty) => {
        impl std::str::FromStr for $name {
            type Err = $error;

            fn from_str(text: &str) -> Result<Self, $error> {
                Self::parse(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = $error;

            fn try_from(text: String) -> Result<Self, $error> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    };
}
