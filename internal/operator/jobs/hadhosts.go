// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"errors"
	"os"

	"funlab.casa/omen/internal/util/safefs"
)

// HadHostsMarker exists once [StatusUnit] has seen a host. It tells a fleet that has lost its hosts from a new one.
const HadHostsMarker = statusStateDir + "/had-hosts"

// IsStatusUnit reports whether this process is the fleet check of [StatusUnit].
func IsStatusUnit() bool { return os.Getenv("STATE_DIRECTORY") == statusStateDir }

// HadHosts reports whether [RecordHosts] has run on this machine. It returns true if that is unknown.
func HadHosts() bool {
	_, err := os.Lstat(HadHostsMarker)
	return !errors.Is(err, os.ErrNotExist)
}

// RecordHosts records that the fleet has hosts.
func RecordHosts() error {
	if HadHosts() {
		return nil
	}
	return safefs.WriteFile(HadHostsMarker, nil, 0o644)
}
