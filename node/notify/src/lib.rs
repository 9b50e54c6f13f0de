//! Sends the findings of the doctor to receivers.
