//! The parameter `filters` of lists.

use std::collections::BTreeMap;

use serde::de::{MapAccess, SeqAccess};

use crate::{
    api::Map,
    error::Error,
    json::{self, Context, Read},
};

/// The filters of a list request, by name. An object must match every filter. It matches a filter if it has any of the
/// filter's values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filters(BTreeMap<String, Values>);

/// The values of one filter. Clients in Go send `{"value": true}`, others `["value"]`.
#[derive(Clone, Debug, Default, PartialEq)]
struct Values(Vec<String>);

impl Read for Values {
    fn type_name() -> String {
        "map[string]bool".to_owned()
    }

    fn from_list<'de, A: SeqAccess<'de>>(
        list: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        Ok(Vec::from_list(list, context)?.map(Self))
    }

    fn from_object<'de, A: MapAccess<'de>>(
        object: &mut A,
        context: &mut Context,
    ) -> Result<Option<Self>, A::Error> {
        let values = BTreeMap::<String, bool>::from_object(object, context)?;
        Ok(values.map(|values| Self(values.into_keys().collect())))
    }
}

impl Filters {
    /// Reads filters. An empty text means none.
    ///
    /// # Errors
    /// Fails if the text is not in one of the two JSON formats, or if a filter is not in `known`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, Error> {
        let filters = json::from_slice(text.as_bytes());
        let filters = Self(filters.map_err(|_| Error::invalid("invalid filter"))?);
        match filters
            .0
            .keys()
            .find(|name| !known.contains(&name.as_str()))
        {
            None => Ok(filters),
            Some(unknown) => Err(Error::invalid(format!("invalid filter '{unknown}'"))),
        }
    }

    /// Returns the values of a filter.
    pub fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], |values| &values.0)
    }

    /// Removes a filter and returns its values.
    pub fn take(&mut self, name: &str) -> Vec<String> {
        self.0.remove(name).unwrap_or_default().0
    }

    /// Removes a filter for labels, whose values are `key` or `key=value`. An object must have all of them.
    pub fn take_labels(&mut self, name: &str) -> Map {
        let labels = self.take(name).into_iter();
        let labels = labels.map(|label| match label.split_once('=') {
            Some((key, value)) => (key.to_owned(), value.to_owned()),
            None => (label, String::new()),
        });
        labels.collect()
    }

    /// Whether these labels have each value of the filter `label`, which is `key` or `key=value`.
    pub fn has_labels(&self, labels: &Map) -> bool {
        self.values("label")
            .iter()
            .all(|label| match label.split_once('=') {
                None => labels.contains_key(label),
                Some((key, value)) => labels.get(key).is_some_and(|it| it == value),
            })
    }

    /// Whether `value` is among the values of a filter, or the filter is not set.
    pub fn pass(&self, name: &str, value: &str) -> bool {
        let values = self.values(name);
        values.is_empty() || values.iter().any(|wanted| wanted == value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_understood() {
        for text in [
            r#"{"label":{"a":true,"b=c=d":true}}"#,
            r#"{"label":["a","b=c=d"]}"#,
        ] {
            let mut filters = Filters::parse(text, &["label"]).unwrap();
            assert!(filters.pass("label", "a") && !filters.pass("label", "b"));
            assert!(filters.pass("name", "anything"));
            let labels = filters.take_labels("label");
            assert_eq!(labels["a"], "");
            assert_eq!(labels["b"], "c=d");
        }
        assert_eq!(Filters::parse("", &[]).unwrap(), Filters::default());
    }

    #[test]
    fn mistakes_are_told() {
        let refusal = |text| Filters::parse(text, &["name"]).unwrap_err();
        assert_eq!(
            refusal(r#"{"foo":["x"]}"#).to_string(),
            "invalid filter 'foo'"
        );
        for text in ["xx", "[]", r#"{"name":1}"#, r#"{"name":{"a":"b"}}"#] {
            assert_eq!(refusal(text).status(), 400, "{text}");
        }
    }
}
