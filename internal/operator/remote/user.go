// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"os/user"
	"strings"
)

// rootFallbackConfig is an ssh_config that includes the standard configuration files, and sets the
// user to root if they specify none.
const rootFallbackConfig = "Include ~/.ssh/config\nInclude /etc/ssh/ssh_config\nUser root\n"

// User returns the user that the SSH configuration specifies for host, or "root" if it specifies
// none.
func (*Client) User(ctx context.Context, host string) string {
	configured := configuredUser(ctx, "--", host)
	if current, err := user.Current(); configured != "root" && (err != nil || configured == current.Username) {
		return userOrRoot(ctx, host, rootFallbackConfig) // ssh may have defaulted to the local user name
	}
	return configured
}

// userOrRoot returns the user that ssh selects for host with the given configuration, or "root" on
// any error. The configuration is written to a temporary file, because ssh may read it twice.
func userOrRoot(ctx context.Context, host, config string) string {
	file, err := os.CreateTemp("", "omen-ssh-")
	if err != nil {
		return "root"
	}
	defer func() { _ = os.Remove(file.Name()) }()
	_, writeErr := file.WriteString(config)
	closeErr := file.Close()
	if writeErr != nil || closeErr != nil {
		return "root"
	}
	return configuredUser(ctx, "-F", file.Name(), "--", host)
}

// configuredUser runs "ssh -G", which evaluates the configuration without connecting, and returns
// the resulting user. It returns "root" if ssh prints no user.
func configuredUser(ctx context.Context, args ...string) string {
	settings := &limitedBuffer{limit: 1 << 20}
	ssh := exec.CommandContext(ctx, "ssh", append([]string{"-G"}, args...)...)
	ssh.Env = filteredEnvironment()
	ssh.Stdout = settings
	_ = ssh.Run() // the actual login will report any configuration error
	_, rest, _ := strings.Cut("\n"+string(settings.data), "\nuser ")
	name, _, _ := strings.Cut(rest, "\n")
	return cmp.Or(name, "root")
}
