//! Errors, which any thread may hold, and the exceptions of `_errors.py` that they become on Python's threads.

use std::error::Error as _;
use std::io;
use std::sync::Arc;

use pyo3::exceptions::{PyEOFError, PyOSError, PyValueError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;
use qute_client::{AppendError, SendError, Undelivered};
use tokio::task::JoinError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone)]
pub(crate) enum Error {
    Client(qute_client::Error),
    /// A failed write: the name of its class, its text and its reason.
    Write(&'static str, String, qute_client::Error),
    Conflict {
        topic: Arc<str>,
        partition: u32,
        offset: u64,
        end: u64,
    },
    Argument(String),
    Closed(&'static str),
    Inherited,
    /// A consumer has no more records. The Python modules catch this.
    Ended,
    LateHandler {
        topic: Arc<str>,
        partition: u32,
        offset: u64,
    },
    System(String),
    Panic(String),
}

impl From<qute_client::Error> for Error {
    fn from(error: qute_client::Error) -> Self {
        Self::Client(error)
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        let class = match error {
            SendError::NotWritten { .. } => "NotWritten",
            SendError::MaybeWritten { .. } => "MaybeWritten",
        };
        Self::Write(class, error.to_string(), error.cause().clone())
    }
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Self {
        let class = match error {
            AppendError::NotWritten(_) => "NotWritten",
            AppendError::MaybeWritten(_) => "MaybeWritten",
        };
        Self::Write(class, error.to_string(), error.cause().clone())
    }
}

impl From<Undelivered> for Error {
    fn from(error: Undelivered) -> Self {
        Self::Client(error.into())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::System(error.to_string())
    }
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        Self::Panic(error.to_string())
    }
}

impl From<Error> for PyErr {
    fn from(error: Error) -> Self {
        Python::attach(|py| error.into_exception(py).unwrap_or_else(|failure| failure))
    }
}

impl Error {
    fn into_exception(self, py: Python<'_>) -> PyResult<PyErr> {
        let raised = match self {
            Self::Argument(text) => return Ok(PyValueError::new_err(text)),
            Self::System(text) => return Ok(PyOSError::new_err(text)),
            Self::Ended => return Ok(PyEOFError::new_err(())),
            Self::Client(error) => match error
                .source()
                .and_then(|it| it.downcast_ref::<Undelivered>())
            {
                Some(lost) => {
                    let cause = lost.partitions.first().map_or(&error, |it| &it.cause);
                    let raised = caused(py, "Undelivered", &lost.to_string(), cause)?;
                    raised.setattr("records", lost.records)?;
                    raised
                }
                None => of_kind(py, &error)?,
            },
            Self::Write(class, text, cause) => caused(py, class, &text, &cause)?,
            Self::Conflict {
                topic,
                partition,
                offset,
                end,
            } => {
                let text =
                    format!("topic {topic} partition {partition} ends at {end}, not at {offset}");
                let raised = exception(py, "Conflict", &text)?;
                raised.setattr("end", end)?;
                located(raised, Some(&topic), Some(partition), Some(offset))?
            }
            Self::Closed(text) => exception(py, "Closed", text)?,
            Self::Inherited => {
                let text = "consumers, acknowledgements and event loops do not survive a fork: make new ones in this process";
                exception(py, "Closed", text)?
            }
            Self::LateHandler {
                topic,
                partition,
                offset,
            } => {
                let text = format!(
                    "topic {topic} partition {partition} offset {offset}: a handler has outlasted stop_timeout and cannot be stopped: end the process"
                );
                let raised = exception(py, "Timeout", &text)?;
                located(raised, Some(&topic), Some(partition), Some(offset))?
            }
            Self::Panic(text) => exception(py, "Internal", &text)?,
        };
        Ok(PyErr::from_value(raised))
    }
}

/// The exception classes by name. It is a copy, because destructors can run after modules are cleared.
pub(crate) fn classes(py: Python<'_>) -> PyResult<&Bound<'_, PyDict>> {
    static CLASSES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    let import = || {
        py.import("qute_client._errors")?
            .dict()
            .copy()
            .map(Bound::unbind)
    };
    Ok(CLASSES.get_or_try_init(py, import)?.bind(py))
}

fn exception<'py>(py: Python<'py>, class: &str, text: &str) -> PyResult<Bound<'py, PyAny>> {
    let classes = classes(py)?.as_any();
    classes
        .get_item(class)
        .or_else(|_| classes.get_item("QuteError"))?
        .call1((text,))
}

fn located<'py>(
    raised: Bound<'py, PyAny>,
    topic: Option<&str>,
    partition: Option<u32>,
    offset: Option<u64>,
) -> PyResult<Bound<'py, PyAny>> {
    raised.setattr("topic", topic)?;
    raised.setattr("partition", partition)?;
    raised.setattr("offset", offset)?;
    Ok(raised)
}

fn described<'py>(
    raised: Bound<'py, PyAny>,
    error: &qute_client::Error,
) -> PyResult<Bound<'py, PyAny>> {
    raised.setattr("code", error.code())?;
    raised.setattr("retriable", error.is_retriable())?;
    located(raised, error.topic(), error.partition(), error.offset())
}

/// Each kind has a class of its name.
fn of_kind<'py>(py: Python<'py>, error: &qute_client::Error) -> PyResult<Bound<'py, PyAny>> {
    let class = format!("{:?}", error.kind());
    described(exception(py, &class, &error.to_string())?, error)
}

/// An exception with the attributes of its `__cause__`.
pub(crate) fn caused<'py>(
    py: Python<'py>,
    class: &str,
    text: &str,
    cause: &qute_client::Error,
) -> PyResult<Bound<'py, PyAny>> {
    let raised = exception(py, class, text)?;
    raised.setattr("__cause__", of_kind(py, cause)?)?;
    described(raised, cause)
}
