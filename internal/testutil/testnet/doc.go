// SPDX-License-Identifier: Apache-2.0

// Package testnet simulates a small network of hosts on one machine, for the demo and the
// end-to-end tests. Each host has its own files, users, processes and software TPM. One host can
// run a real OpenBao and a real Keylime.
//
// A program first calls [Main] or [Enter], which re-executes it in a sandbox of new namespaces. It
// then calls [New] and [Network.AddHost]. Each [Host] gets its own mount, PID and UTS namespaces,
// an empty /run, and in-memory overlays on /etc, /usr, /var/lib and /var/log. Programs can
// therefore use their real paths and default ports without changing the test machine. However the
// program exits, the kernel then kills all processes in the sandbox and frees its files.
//
// The sandbox cannot reach any other network, and never opens the test machine's TPM. All keys and
// passwords are generated for each run and are useless outside it.
package testnet
