//! The controllers that compute the status of quotas, disruption budgets and admission policies.

pub mod disruption;
pub mod policy_status;
pub mod quota;
