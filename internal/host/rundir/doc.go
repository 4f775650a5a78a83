// SPDX-License-Identifier: Apache-2.0

// Package rundir opens the runtime directories in which omen-agent creates short-lived files for
// other programs, such as tokens and sockets. Start reading at [Open] and [WriteSecret].
//
// Such a directory must be owned by root and must not be writable by other users. If only the last
// path component is missing, it is created with a mode that lets other users traverse it but not
// list it. The package never changes the owner of an existing directory.
package rundir
