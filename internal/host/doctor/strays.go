// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/termsafe"
)

const straysCheck = "stray-programs"

func strayChecks() []Check {
	return []Check{{
		Name: straysCheck, Area: AreaService, needsRoot: true, run: checkStrays,
		Description: "Every program below /etc, /usr and /opt, and each that a cron job or one of the site's units runs, is an unchanged file of a Debian package. " +
			"Unless you name this slow check, it runs only while a host with attest_programs waits for its policy.",
		Hint: `with attest_programs, an operator must allow each of them. See "Allow programs that are in no package" in the manual (keylime.md)`,
	}}
}

// checkStrays reports only a warning, because the host cannot know what the operator has allowed.
func checkStrays(ctx context.Context, env *checkEnv) []Result {
	root := env.hostPath("/")
	awaitsPolicy := programfiles.HasHooks(root) && !aptgate.MayBeChecked(root)
	if !awaitsPolicy && !slices.Contains(env.Only, straysCheck) {
		return notApplicable("this host does not wait for a policy for its programs; to search anyway, use --check %s", straysCheck)
	}
	if _, err := os.Stat(env.hostPath("/var/lib/dpkg/status")); errors.Is(err, fs.ErrNotExist) {
		return notApplicable("this host does not use dpkg")
	}
	system := dpkg.System{Root: root}
	paths, err := system.Strays(ctx)
	if err != nil {
		return unreadableResult("", err)
	}
	jobs, err := system.Jobs()
	if err != nil {
		return unreadableResult("", err)
	}
	paths = append(paths, jobs.Users...)
	if len(paths) == 0 {
		return okResult("", "every program below /etc, /usr and /opt, and that of each job, is from a package")
	}
	names := strings.Join(paths[:min(len(paths), packagelist.MaxStrays)], ", ")
	if len(paths) > packagelist.MaxStrays {
		names += ", ..."
	}
	return warningResult("", "", "found %s that no package has installed in this form: %s", termsafe.Count(len(paths), "program"), names)
}
