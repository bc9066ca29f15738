//! A value in a scenario file, or the word "none".

#[cfg(test)]
use std::borrow::Cow;

#[cfg(test)]
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::scenario::drawn::read;

/// A value or the word "none".
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OrNone<T> {
    /// The word "none".
    None,
    /// A value.
    Some(T),
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for OrNone<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        if value.as_str() == Some("none") { Ok(Self::None) } else { read(value).map(Self::Some) }
    }
}

#[cfg(test)]
impl<T: JsonSchema> JsonSchema for OrNone<T> {
    fn schema_name() -> Cow<'static, str> {
        format!("{}OrNone", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let some = generator.subschema_for::<T>();
        json_schema!({ "anyOf": [some, { "const": "none" }] })
    }
}
