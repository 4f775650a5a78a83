// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// A User is a user account on a host.
type User struct {
	Name     string
	UID, GID int
}

// addUsers creates the keylime and openbao accounts, unless the test machine already has them. The
// tss group is expected to exist, because tpm2-tools creates it.
func (h *Host) addUsers(ctx context.Context) error {
	for _, account := range []struct{ name, home, groups string }{
		{"keylime", "/var/lib/keylime", "tss"},
		{"openbao", "/var/lib/openbao", ""},
	} {
		if _, err := h.User(account.name); err == nil {
			continue
		}
		args := []string{"--system", "--user-group", "--home-dir", account.home, "--no-create-home",
			"--shell", "/usr/sbin/nologin", account.name}
		if account.groups != "" {
			args = append([]string{"--groups", account.groups}, args...)
		}
		if _, err := h.MustRun(ctx, "useradd", args...); err != nil {
			return err
		}
	}
	return nil
}

// User looks up an account in the host's /etc/passwd.
func (h *Host) User(name string) (User, error) {
	text, err := h.ReadFile("/etc/passwd")
	if err != nil {
		return User{}, err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(strings.TrimSpace(line), ":")
		if len(fields) != 7 || fields[0] != name {
			continue
		}
		uid, err := strconv.Atoi(fields[2])
		if err != nil {
			return User{}, err
		}
		gid, err := strconv.Atoi(fields[3])
		return User{Name: name, UID: uid, GID: gid}, err
	}
	return User{}, fmt.Errorf("%s has no user %s", h.Name, name)
}

// lookupGID looks up a group's ID in the host's /etc/group.
func (h *Host) lookupGID(name string) (gid int, err error) {
	text, err := h.ReadFile("/etc/group")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Split(line, ":"); len(fields) >= 3 && fields[0] == name {
			return strconv.Atoi(fields[2])
		}
	}
	return 0, fmt.Errorf("%s has no group %s", h.Name, name)
}
