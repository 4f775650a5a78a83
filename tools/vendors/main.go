// SPDX-License-Identifier: Apache-2.0

// Command vendors compares the built-in certificates of TPM vendors with the public collections
// that attest/vendors/SOURCES lists:
//
//	cd tools && go run ./vendors DIR...
//
// It prints every certificate that is neither built in nor listed in LEFTOUT, with its status,
// followed by the number of certificates for each status. It exits with status 1 if a CA is missing
// or a certificate cannot be read. It does not modify any files.
package main

import (
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: vendors FOLDER...")
		os.Exit(2)
	}
	all, err := compare("../attest/vendors", os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "vendors: error: %v\n", err)
		os.Exit(2)
	}
	if report(os.Stdout, all) > 0 {
		os.Exit(1)
	}
}

// compare returns each distinct certificate below paths, with its status relative to the bundle in
// dir.
func compare(dir string, paths []string) (all []candidate, err error) {
	b, err := readBundle(dir)
	if err != nil {
		return nil, err
	}
	seen := map[string]bool{}
	for _, path := range paths {
		list, err := readCollection(path)
		if err != nil {
			return nil, err
		}
		for _, c := range list {
			if seen[c.fingerprint] {
				continue
			}
			seen[c.fingerprint] = true
			c.status = b.statusOf(c)
			all = append(all, c)
		}
	}
	return all, nil
}

// report prints the result of compare, and returns how many certificates need a decision.
func report(w io.Writer, all []candidate) (undecided int) {
	counts := map[status]int{}
	for _, c := range all {
		counts[c.status]++
		if c.status.needsDecision() {
			undecided++
		}
		if c.status != builtIn && c.status != excluded {
			fmt.Fprintf(w, "%s: %s  %s  %s\n", c.status, c.fingerprint, c.description(), c.path)
		}
	}
	for _, s := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(w, "%d %s\n", counts[s], s)
	}
	fmt.Fprintf(w, "%d of %d certificates need a decision\n", undecided, len(all))
	return undecided
}
