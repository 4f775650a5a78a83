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
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/safefs"
)

func keylimeChecks() []Check {
	return []Check{
		{
			Name: "keylime-settings", Area: AreaInstall, root: true, run: checkSettings,
			Asks:   "nothing overrides our settings for Keylime: a later drop-in, an environment variable, a missing main file, a file that the service cannot read",
			Remedy: "correct the file that the message names",
		},
		{
			Name: "keylime-agent-version", Area: AreaInstall, root: true, run: checkAgentVersion,
			Asks:   "Keylime's agent is rust-keylime 0.2.9 or newer: before, every quote fails with an EC key",
			Remedy: keylime.OldAgentRemedy,
		},
		{
			Name: "keylime-tmpfiles", Area: AreaInstall, run: checkTmpfiles,
			Asks:   "no line of tmpfiles.d closes the folders of the keys at the next boot, as Keylime's `Z /etc/keylime 0400` does",
			Remedy: "omen-agent renew, which replaces Keylime's folder by a link that stays open; for another program, set files.folder to a folder elsewhere",
		},
	}
}

// surveyed returns a survey for each set, in their order.
func (p *exam) surveyed(ctx context.Context) []install.Survey {
	return p.surveys.get(func() (all []install.Survey) {
		for _, s := range p.sets() {
			all = append(all, s.Survey(ctx))
		}
		return all
	})
}

// ofServices checks every configured service.
func (p *exam) ofServices(ctx context.Context, none string, check func(install.Surveyed) []Result) []Result {
	return eachOf(p.surveyed(ctx), none, func(s install.Survey) []Result { return collect(s.Services, check) })
}

func checkSettings(ctx context.Context, p *exam) []Result {
	if !slices.ContainsFunc(p.config.Certificates, func(c config.Certificate) bool { return c.Profile != config.General }) {
		return notApplicable("no component of Keylime is configured")
	}
	var results []Result
	for i, s := range p.surveyed(ctx) {
		results = append(results, collect(s.Errs, func(err error) []Result { return p.failed(p.sets()[i].Name, err) })...)
		for _, f := range s.Settings {
			found := p.failed(f.Path, f.Err)
			if !f.Stops {
				found[0].Status = Warning
			}
			results = append(results, found...)
		}
	}
	return or(results, ok("", "nothing overrides ours"))
}

func checkAgentVersion(ctx context.Context, p *exam) []Result {
	return p.ofServices(ctx, "Keylime's agent is not configured", func(s install.Surveyed) []Result {
		// Our certificate would have been refused if the agent could not use it.
		switched := slices.ContainsFunc(p.installed(), func(c agent.Certificate) bool { return c.Name == s.Certificate })
		switch {
		case s.Profile != keylime.Agent || s.Missing != nil:
			return nil
		case errors.Is(s.Version, keylime.ErrOldAgent) && switched:
			return warning(s.Service, p.Hint(s.Version), "%v; it has an EC certificate already", s.Version)
		}
		return p.judge(s.Service, s.Version, "attests with EC keys")
	})
}

// tmpfilesFolders are where systemd-tmpfiles reads, the first counts (tmpfiles.d(5)).
var tmpfilesFolders = []string{"/etc/tmpfiles.d", "/run/tmpfiles.d", "/usr/local/lib/tmpfiles.d", "/usr/lib/tmpfiles.d"}

// maxTmpfiles bounds one file of tmpfiles.d, in bytes.
const maxTmpfiles = 256 << 10

// recursive is a line that sets modes of all that is below a folder.
type recursive struct{ file, folder, mode string }

// tmpfiles is what systemd-tmpfiles would do to modes.
type tmpfiles struct {
	closing []recursive     // lines of type Z whose mode leaves folders without x
	mended  map[string]bool // folders that a line of their own opens again
	unread  []Result        // one for each file or directory that could not be read
}

// checkTmpfiles looks for lines that would take the x off a folder in which, or below
// which, services read keys.
func checkTmpfiles(_ context.Context, p *exam) []Result {
	folders := p.keyFolders()
	if len(folders) == 0 {
		return notApplicable("agent.toml has no certificate")
	}
	lines := p.tmpfiles()
	results := lines.unread
	for _, line := range lines.closing {
		for _, folder := range folders {
			if strings.HasPrefix(folder+"/", line.folder+"/") && !lines.mended[folder] {
				results = append(results, problem(folder, "", "%s sets mode %s below %s: after the next boot only root can enter it", line.file, line.mode, line.folder)...)
			}
		}
	}
	return or(results, ok("", "no line of tmpfiles.d closes %s", strings.Join(folders, ", ")))
}

// keyFolders returns the real folders on the way to the keys. systemd-tmpfiles leaves links alone.
func (p *exam) keyFolders() []string {
	if len(p.config.Certificates) == 0 {
		return nil
	}
	folders := []string{install.DefaultStateDir, path.Join(install.DefaultStateDir, install.KeylimeSet.Name)}
	for _, c := range p.config.Certificates {
		link := keylime.CertsDir
		if c.Profile == config.General {
			link = c.Files.Folder
			folders = append(folders, path.Dir(link))
		}
		if info, err := os.Lstat(p.under(link)); err == nil && info.IsDir() {
			folders = append(folders, link)
		}
	}
	slices.Sort(folders)
	return slices.Compact(folders)
}

// tmpfiles reads the lines of tmpfiles.d that change the modes of directories.
func (p *exam) tmpfiles() tmpfiles {
	seen := map[string]bool{}
	all := tmpfiles{mended: map[string]bool{}}
	for _, folder := range tmpfilesFolders {
		entries, err := os.ReadDir(p.under(folder))
		if safefs.IgnoreAbsent(err) != nil {
			all.unread = append(all.unread, unreadable(folder, err)...)
		}
		for _, entry := range entries {
			name := entry.Name()
			if !strings.HasSuffix(name, ".conf") || seen[name] {
				continue
			}
			seen[name] = true
			file := path.Join(folder, name)
			text, err := safefs.ReadFile(p.under(file), maxTmpfiles)
			// A symlink to /dev/null, which masks a file, is neither readable text nor a failure.
			if record.Unreadable(err) || errors.Is(err, safefs.ErrTooLarge) {
				all.unread = append(all.unread, unreadable(file, err)...)
			}
			all.read(file, text)
		}
	}
	return all
}

func (t *tmpfiles) read(file string, text []byte) {
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 3 {
			continue
		}
		kind, folder, mode := fields[0][:1], path.Clean(fields[1]), fields[2]
		// "~" only takes away what is not there anyway: a folder keeps its x.
		keeps := mode == "-" || strings.Contains(mode, "~") || hasPass(mode)
		switch {
		case kind == "Z" && !keeps:
			t.closing = append(t.closing, recursive{file, folder, mode})
		case kind == "z" && hasPass(mode):
			t.mended[folder] = true
		}
	}
}

// hasPass reports that a mode lets a folder be passed by its owner.
func hasPass(mode string) bool {
	digits := mode[max(0, len(mode)-3):]
	return len(digits) == 3 && strings.Contains("1357", digits[:1])
}
