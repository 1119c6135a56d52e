//! The admin API and `waystation admin`.

mod access; // tokens, certificates, health and reflection
mod archive; // backups as streams
mod backup; // backups
mod calls; // status, sessions, mailboxes, tasks and settings
mod cli; // output and exit codes of the command
mod clusters; // federated clusters
mod console; // the console's server, and the calls that ask all nodes
mod drain; // drains, and how to undo them
mod evacuate; // blobs that an operator moves
mod inspect; // what all regions have for one user
mod leaving; // records of nodes and regions that leave for good, and work that is left undone
mod losses; // nodes that lose data, and their dismissal
mod problems; // the list of what is wrong
mod replaced; // what a restore keeps, and what it leaves out
mod restore; // backups that are whole, or refused
mod roles; // roles and the audit trail
mod status; // counts that are unknown
