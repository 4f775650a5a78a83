// SPDX-License-Identifier: Apache-2.0

// Package inventory generates a fleet file from existing data, for "omen import". [FromOpenBao]
// reads the hosts from an OpenBao server that was set up manually. [FromList] parses a list of
// machines in CSV or JSON. Both return an [Inventory], and [Inventory.FleetFile] renders it as
// TOML.
//
// The package does not guess. A value that the source lacks becomes a comment in the file, for the
// operator to complete. An invalid row is reported with its line number. The package changes
// nothing in OpenBao and writes no files.
package inventory
