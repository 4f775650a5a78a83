// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"errors"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/util/errhint"
)

// errOlderValue means that a path has gone back to an earlier value, as it does when OpenBao is
// restored. This host may then have the only copy of the later value.
var errOlderValue = errors.New("has an older value than this host")

// checkNotOlder returns errOlderValue if values would replace a later value from the same path. It
// compares times, because version numbers start again after a restore or a deletion. Every write
// gets a new time, including "bao kv rollback".
func (r *reader) checkNotOlder(name, kvPath string, values bao.Values) error {
	isOlder := values.Created != 0 && time.Unix(0, values.Created).Before(r.lastCreated(name, kvPath))
	if !isOlder || !r.manager.mayHaveSecret(name) {
		return nil
	}
	return errhint.Errorf(`this host takes the next value that is written to that path. See "Store a host's only copy again" in the manual (secrets.md)`,
		"%s %w, as after a restore; the files are kept", kvPath, errOlderValue)
}

// lastCreated returns when OpenBao stored the value that this host has from kvPath, or the zero time. A
// restore keeps the mount's UUID. The same path in another mount, as after a move to another OpenBao, is
// another secret.
func (r *reader) lastCreated(name, kvPath string) time.Time {
	previous := r.previous[name]
	isOtherMount := previous.Mount != "" && r.mountOf(name) != previous.Mount
	if previous.Path == kvPath && !isOtherMount {
		return previous.Created
	}
	return time.Time{}
}

// creationTime returns when OpenBao stored values, or the zero time if that is unknown. The result is
// never after now. Otherwise a value that was written while OpenBao's clock was ahead would block all
// later values.
func creationTime(values bao.Values, now time.Time) time.Time {
	created := time.Unix(0, values.Created)
	switch {
	case values.Created == 0:
		return time.Time{}
	case created.After(now):
		return now.UTC()
	}
	return created.UTC()
}
