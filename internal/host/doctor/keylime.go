// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
)

func keylimeChecks() []Check {
	return []Check{
		{
			Name: "keylime-settings", Area: AreaInstall, needsRoot: true, run: checkKeylimeSettings,
			Description: "Keylime uses the settings that omen-agent writes. No later drop-in or environment variable overrides them, the main configuration file exists, and the service can read its files.",
			Hint:        "correct the file that the message names",
		},
		{
			Name: "keylime-agent-version", Area: AreaInstall, needsRoot: true, run: checkAgentVersion,
			Description: "The Keylime agent is rust-keylime 0.2.9 or newer. With older versions, every quote fails if the agent has an EC key.",
			Hint:        keylime.OldAgentHint,
		},
		{
			Name: "keylime-tmpfiles", Area: AreaInstall, run: checkTmpfiles,
			Description: "No tmpfiles.d rule makes a key directory inaccessible at the next boot, as Keylime's `Z /etc/keylime 0400` does.",
			Hint:        `run "omen-agent renew", which replaces Keylime's directory with a symlink that the rule does not affect. For another program, set folder in [certificate.files] to a different directory`,
		},
	}
}

// certificateSetSurveys returns the cached install.Survey of each certificate set, in the same
// order as certificateSets.
func (env *checkEnv) certificateSetSurveys(ctx context.Context) []install.Survey {
	return env.cachedSurveys.get(func() (all []install.Survey) {
		for _, s := range env.certificateSets() {
			all = append(all, s.Survey(ctx))
		}
		return all
	})
}

// checkEachService runs check on every configured service.
func (env *checkEnv) checkEachService(ctx context.Context, emptyMessage string, check func(install.Surveyed) []Result) []Result {
	return checkEach(env.certificateSetSurveys(ctx), emptyMessage, func(s install.Survey) []Result { return collectResults(s.Services, check) })
}

func checkKeylimeSettings(ctx context.Context, env *checkEnv) []Result {
	if !slices.ContainsFunc(env.config.Certificates, func(c config.Certificate) bool { return c.Profile != config.General }) {
		return notApplicable("no Keylime component is configured")
	}
	var results []Result
	for i, s := range env.certificateSetSurveys(ctx) {
		results = append(results, collectResults(s.Errs, func(err error) []Result { return env.errorResultFor(env.certificateSets()[i].Name, err) })...)
		for _, f := range s.Settings {
			found := env.errorResultFor(f.Path, f.Err)
			if !f.Stops {
				found[0].Status = Warning
			}
			results = append(results, found...)
		}
	}
	return resultsOr(results, okResult("", "nothing overrides the settings of omen-agent"))
}

func checkAgentVersion(ctx context.Context, env *checkEnv) []Result {
	return env.checkEachService(ctx, "the Keylime agent is not configured", func(s install.Surveyed) []Result {
		// An old Keylime agent causes only a warning if Omen's certificate is already installed.
		// The installation would have been rejected if that agent could not use the certificate.
		hasOmenCert := slices.ContainsFunc(env.installedCertificates(), func(c agent.Certificate) bool { return c.Name == s.Certificate })
		switch {
		case s.Profile != keylime.Agent || s.Missing != nil:
			return nil
		case errors.Is(s.Version, keylime.ErrOldAgent) && hasOmenCert:
			return warningResult(s.Service, env.Hint(s.Version), "%v; it already has an EC certificate", s.Version)
		}
		return env.okUnlessError(s.Service, s.Version, "supports EC keys")
	})
}

// tmpfilesDirs are the directories that systemd-tmpfiles reads, in order of precedence. See
// tmpfiles.d(5).
var tmpfilesDirs = []string{"/etc/tmpfiles.d", "/run/tmpfiles.d", "/usr/local/lib/tmpfiles.d", "/usr/lib/tmpfiles.d"}

// maxTmpfilesSize is the size limit for a file in tmpfiles.d, in bytes.
const maxTmpfilesSize = 256 << 10

// recursiveModeRule is a tmpfiles.d line of type Z, which sets the mode of a directory and
// everything below it.
type recursiveModeRule struct{ file, dir, mode string }

// tmpfilesRules holds the tmpfiles.d lines that affect the execute bit of directories.
type tmpfilesRules struct {
	blockingRules []recursiveModeRule // lines of type "Z" whose mode lacks the execute bit
	restoredDirs  map[string]bool     // directories whose execute bit is restored by a line of type "z"
	readFailures  []Result            // one result per file or directory that could not be read
}

// checkTmpfiles looks for tmpfiles.d lines that would remove the execute bit from a directory on
// the path to a service's keys.
func checkTmpfiles(_ context.Context, env *checkEnv) []Result {
	dirs := env.keyDirs()
	if len(dirs) == 0 {
		return notApplicable("agent.toml has no certificate")
	}
	rules := env.readTmpfilesRules()
	results := rules.readFailures
	for _, rule := range rules.blockingRules {
		for _, dir := range dirs {
			if strings.HasPrefix(dir+"/", rule.dir+"/") && !rules.restoredDirs[dir] {
				results = append(results, problemResult(dir, "", "%s sets mode %s below %s, so only root can enter this directory after the next boot", rule.file, rule.mode, rule.dir)...)
			}
		}
	}
	return resultsOr(results, okResult("", "no tmpfiles.d rule blocks access to %s", strings.Join(dirs, ", ")))
}

// keyDirs returns the directories that a service must traverse to reach its keys. It omits
// symlinks, because systemd-tmpfiles does not follow them.
func (env *checkEnv) keyDirs() []string {
	if len(env.config.Certificates) == 0 {
		return nil
	}
	dirs := []string{install.DefaultStateDir, path.Join(install.DefaultStateDir, install.KeylimeSet.Name)}
	for _, c := range env.config.Certificates {
		link := keylime.CertsDir
		if c.Profile == config.General {
			link = c.Files.Folder
			dirs = append(dirs, path.Dir(link))
		}
		if info, err := os.Lstat(env.hostPath(link)); err == nil && info.IsDir() {
			dirs = append(dirs, link)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// readTmpfilesRules parses the files in tmpfiles.d. As in systemd, the first file with a given name
// overrides the later ones.
func (env *checkEnv) readTmpfilesRules() tmpfilesRules {
	seen := map[string]bool{}
	rules := tmpfilesRules{restoredDirs: map[string]bool{}}
	for _, dir := range tmpfilesDirs {
		entries, err := os.ReadDir(env.hostPath(dir))
		if safefs.IgnoreNotExist(err) != nil {
			rules.readFailures = append(rules.readFailures, unreadableResult(dir, err)...)
		}
		for _, entry := range entries {
			name := entry.Name()
			if !strings.HasSuffix(name, ".conf") || seen[name] {
				continue
			}
			seen[name] = true
			file := path.Join(dir, name)
			text, err := safefs.ReadFile(env.hostPath(file), maxTmpfilesSize)
			// Masking a file with a symlink to /dev/null is normal, so it is not reported as
			// unreadable.
			if safefs.Unreadable(err) || errors.Is(err, safefs.ErrTooLarge) {
				rules.readFailures = append(rules.readFailures, unreadableResult(file, err)...)
			}
			rules.parse(file, text)
		}
	}
	return rules
}

func (t *tmpfilesRules) parse(file string, text []byte) {
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 3 {
			continue
		}
		kind := fields[0][:1]
		dir := path.Clean(fields[1])
		mode := fields[2]
		// In tmpfiles.d, the mode "-" leaves the permissions unchanged. A "~" prefix can only clear
		// more bits, so a mode such as "~0400" also removes a directory's execute bit.
		keepsExecute := mode == "-" || hasOwnerExecute(mode)
		switch {
		case kind == "Z" && !keepsExecute:
			t.blockingRules = append(t.blockingRules, recursiveModeRule{file, dir, mode})
		case kind == "z" && hasOwnerExecute(mode):
			t.restoredDirs[dir] = true
		}
	}
}

// hasOwnerExecute reports whether an octal mode string includes the owner's execute bit.
func hasOwnerExecute(mode string) bool {
	digits := mode[max(0, len(mode)-3):]
	return len(digits) == 3 && strings.Contains("1357", digits[:1])
}
