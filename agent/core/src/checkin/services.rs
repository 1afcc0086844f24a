//! The managed services.
