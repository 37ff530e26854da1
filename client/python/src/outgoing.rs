//! Records from Python's arguments. Topics, keys and values are checked here, because Python would take too long.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyMemoryView, PyString};
use qute_client::{Name, Record, RecordHeader};

use crate::lock;
use crate::settings::time_of;

pub(crate) type Header<'py> = (String, Bound<'py, PyAny>);

/// The rarer fields, which Python has checked: headers, partition, and timestamp and due time in Unix microseconds.
#[derive(FromPyObject)]
pub(crate) struct Extras<'py>(Vec<Header<'py>>, Option<u32>, Option<i64>, Option<i64>);

impl<'py> Extras<'py> {
    pub(crate) fn new(headers: Vec<Header<'py>>, partition: u32) -> Self {
        Self(headers, Some(partition), None, None)
    }
}

/// The topic of the last record, which spares most records a check and an allocation.
#[derive(Default)]
pub(crate) struct LastTopic(Mutex<Option<Arc<str>>>);

impl LastTopic {
    pub(crate) fn checked(&self, topic: &Bound<'_, PyAny>) -> PyResult<Arc<str>> {
        let name = text("topic", topic)?;
        if let Some(last) = &*lock(&self.0)
            && **last == *name
        {
            return Ok(Arc::clone(last));
        }
        let name = check_topic("topic", topic)?;
        Ok(Arc::clone(lock(&self.0).insert(name.into())))
    }
}

pub(crate) fn record(
    topic: impl Name,
    value: &Bound<'_, PyAny>,
    key: &Bound<'_, PyAny>,
    extras: Option<Extras<'_>>,
) -> PyResult<Record> {
    let mut record = Record::to(topic);
    record.value = data("value", value)?;
    record.key = data("key", key)?;
    if let Some(Extras(headers, partition, timestamp_us, due_us)) = extras {
        for (name, value) in headers {
            let value = data("a value in headers", &value)?;
            record.headers.push(RecordHeader { name, value });
        }
        record.partition = partition;
        record.timestamp = timestamp_us.map(time_of);
        if let Some(due_us) = due_us {
            record = record.deliver_at(time_of(due_us));
        }
    }
    Ok(record)
}

fn data(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Option<Bytes>> {
    Ok(Some(if value.is_none() {
        return Ok(None);
    } else if let Ok(bytes) = value.cast::<PyBytes>() {
        Bytes::copy_from_slice(bytes.as_bytes())
    } else if value.is_instance_of::<PyString>() {
        Bytes::copy_from_slice(text(name, value)?.as_bytes())
    } else if let Ok(array) = value.cast::<PyByteArray>() {
        array.to_vec().into()
    } else if value.is_instance_of::<PyMemoryView>() {
        PyByteArray::from(value)?.to_vec().into()
    } else {
        let hint = if name == "value" {
            ": use json= for other types"
        } else {
            ""
        };
        let found = value.get_type().name()?;
        return Err(PyTypeError::new_err(format!(
            "{name} must be bytes or str, not {found}{hint}"
        )));
    }))
}

fn text<'a>(name: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a str> {
    let Ok(text) = value.cast::<PyString>() else {
        let found = value.get_type().name()?;
        return Err(PyTypeError::new_err(format!(
            "{name} must be a str, not {found}"
        )));
    };
    text.to_str()
        .map_err(|_| invalid(name, "the text cannot be encoded as UTF-8"))
}

fn invalid(name: &str, reason: impl std::fmt::Display) -> PyErr {
    PyValueError::new_err(format!("{name}: {reason}"))
}

/// Copies a key or a value. `name` is that of the argument, here and below.
#[pyfunction]
pub(crate) fn to_bytes(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Option<Vec<u8>>> {
    Ok(data(name, value)?.map(Vec::from))
}

#[pyfunction]
pub(crate) fn check_topic<'a>(name: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a str> {
    let topic = text(name, value)?;
    qute_proto::topic::check_name(topic).map_err(|error| invalid(name, error))?;
    Ok(topic)
}

#[pyfunction]
pub(crate) fn check_group<'a>(name: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a str> {
    let group = text(name, value)?;
    qute_proto::group::check_name(group).map_err(|error| invalid(name, error))?;
    Ok(group)
}
