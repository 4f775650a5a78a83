// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"os/user"
	"strings"
)

// rootFallbackConfig is ssh's usual configuration, with root as the last choice of a user.
const rootFallbackConfig = "Include ~/.ssh/config\nInclude /etc/ssh/ssh_config\nUser root\n"

// User returns the user that ssh's configuration names for a host, or else root.
func (*Operator) User(ctx context.Context, host string) string {
	configured := configuredUser(ctx, "--", host)
	if current, err := user.Current(); configured != "root" && (err != nil || configured == current.Username) {
		return userOrRoot(ctx, host, rootFallbackConfig) // ssh also gives the local user if none is named
	}
	return configured
}

// userOrRoot asks ssh with another configuration. That is in a file, since ssh may read it twice.
func userOrRoot(ctx context.Context, host, config string) string {
	file, err := os.CreateTemp("", "omen-ssh-")
	if err != nil {
		return "root"
	}
	defer func() { _ = os.Remove(file.Name()) }()
	if _, err = file.WriteString(config); errors.Join(err, file.Close()) != nil {
		return "root"
	}
	return configuredUser(ctx, "-F", file.Name(), "--", host)
}

// configuredUser has ssh evaluate its configuration, without connecting.
func configuredUser(ctx context.Context, args ...string) string {
	settings := &limitedBuffer{limit: 1 << 20}
	ssh := exec.CommandContext(ctx, "ssh", append([]string{"-G"}, args...)...)
	ssh.Env = filteredEnvironment()
	ssh.Stdout = settings
	_ = ssh.Run() // the login will report what is wrong
	_, rest, _ := strings.Cut("\n"+string(settings.data), "\nuser ")
	name, _, _ := strings.Cut(rest, "\n")
	return cmp.Or(name, "root")
}
