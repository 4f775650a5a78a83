// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/internal/util/termsafe"

type completeHostCommand struct{}

// Run prints the name of each host in the default fleet file. The parser has validated the names, so a
// shell can use them as words.
func (*completeHostCommand) Run(s *session) error {
	file, err := s.readFleet(defaultFleetFile)
	if err != nil {
		return err
	}
	for _, h := range file.Hosts {
		termsafe.Fprintf(s.stdout, "%s\n", h.Name)
	}
	return nil
}
