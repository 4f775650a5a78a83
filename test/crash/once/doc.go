// SPDX-License-Identifier: Apache-2.0

// Command once executes the crash.Request in each of its JSON file arguments, in order, and exits.
// It makes all file system calls from the main thread, so strace without -f sees and counts all of
// them. When started under the name of a Keylime service, it acts as a fake of that service
// instead.
//
// It prints the progress messages defined in package crash. If a request fails, it prints the error
// and exits with status 1. It is only for tests, and never generates keys.
package main
