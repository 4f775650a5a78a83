// SPDX-License-Identifier: Apache-2.0

// Package install writes issued certificates to the directories where services read them, restarts
// or reloads the services, and verifies that they serve the new certificates. If a service that
// worked before no longer does, the package rolls the change back.
//
// Start with [Deliver] in deliver.go. It passes two values through the steps of an installation:
// the state in which it found the host (hoststate.go), and the change that it is making
// (change.go). Each of them is modified only by the code in its own file; the other files compute
// parts of them or act on them. [Installer.State] and [Installer.ProbeServices] report on an
// installed set.
//
// The package uses these terms:
//
//   - A certificate set ([Set]) is a group of files that are installed together.
//   - The live directory is the directory that services read. It is a real directory, and its files
//     are replaced by renaming.
//   - A generation is a numbered copy of a set's files. Generations are kept in the set's store,
//     below the state directory, so that a change can be rolled back.
//   - A generation is verified once its installation has passed the checks of its services. The
//     install journal exists from just before the files are switched until then, so that another
//     process can recover from a crash.
//   - The original files are the files that the host had before the first installation. Adopting
//     them means storing them as a generation. Files that omen-agent has issued are called managed.
//   - A certificate is carried over when a new generation takes it unchanged from the current one.
//
// Everything that can be rejected in advance is rejected before anything is written. The package
// never issues or requests a certificate, and it opens connections only through package probe. It
// never changes Keylime's main configuration files, except to restore those that v0.2.0 edited. It
// never sends a signal that is not configured, and never removes an original file before it has
// copied the file and compared the copy.
package install
