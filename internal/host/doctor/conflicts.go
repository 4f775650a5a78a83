// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net/url"
	"regexp"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/util/safefs"
)

func conflictChecks() []Check {
	return []Check{
		{
			Name: "rivals", Area: AreaInstall, needsRoot: true, run: checkConflictingJobs,
			Description: "No other timer, service or cron job uses or renews the certificates.",
			Hint:        "only omen-agent may write the certificates. If the job only reads them, add it to readers in [keylime]",
		},
		{
			Name: "static-token", Area: AreaInstall, needsRoot: true, run: checkStaticTokens,
			Description: "No script, unit, crontab or environment file contains an OpenBao token, and `bao login` has not left one behind.",
			Hint:        "omen-agent needs no token. Anyone who can read the file has the token's permissions",
		},
		{
			Name: "spire-server", Area: AreaIssuing, needsRoot: true, run: checkSPIRE,
			Description: "No SPIRE server on this host owns the trust domain of a certificate's `uri`. A trust domain can have only one authority.",
			Hint:        "remove uri from [[certificate]]. Alternatively, federate SPIRE with the PKI mount, or sign SPIRE's CA with that mount",
		},
	}
}

func checkConflictingJobs(ctx context.Context, env *checkEnv) []Result {
	found, err := env.search.Find(ctx)
	results := collectResults(found, func(r conflict.Job) []Result {
		message := strings.Join(append([]string{r.Reason}, r.Remarks...), "; ")
		if r.Active {
			return warningResult(r.Name, "", "%s", message)
		}
		return warningResult(r.Name, r.Disable, "disabled: %s", message)
	})
	return searchResults(results, err, "found no other renewal job")
}

// searchResults returns the results of a file search, plus a warning if err reports unreadable
// files. If the search succeeded and found nothing, it returns an OK result with emptyMessage.
func searchResults(found []Result, err error, emptyMessage string) []Result {
	if err != nil {
		return append(found, warningResult("", "check these files by hand", "some files could not be read: %s", strings.ReplaceAll(err.Error(), "\n", "; "))...)
	}
	return resultsOr(found, okResult("", "%s", emptyMessage))
}

func checkStaticTokens(ctx context.Context, env *checkEnv) []Result {
	found, err := env.search.FindTokens(ctx)
	results := collectResults(found, func(t conflict.StaticToken) []Result {
		if t.Name == "" {
			return warningResult(t.File, "delete the file when you have finished your work. Keep a root token only in your password manager", `contains a token that "bao login" left behind`)
		}
		return problemResult(t.File, "", "contains a token (%s)", t.Name)
	})
	return searchResults(results, err, "found no stored token")
}

// spireConfigPaths are the locations of the SPIRE server's configuration, according to SPIRE's
// documentation and packages.
var spireConfigPaths = []string{"/etc/spire/server.conf", "/etc/spire/server/server.conf", "/opt/spire/conf/server/server.conf", "/opt/spire/conf/server.conf"}

// trustDomainPattern matches the trust_domain setting in HCL or JSON.
var trustDomainPattern = regexp.MustCompile(`(?m)^[^#/\n]*\btrust_domain"?[ \t]*[=:][ \t]*"(?:spiffe://)?([a-z0-9._-]{1,255})/?"`)

// maxSPIREConfigSize is the size limit for SPIRE's configuration file, in bytes.
const maxSPIREConfigSize = 256 << 10

func checkSPIRE(_ context.Context, env *checkEnv) []Result {
	return checkEach(spireConfigPaths, "this host has no SPIRE server", func(file string) []Result {
		text, err := safefs.ReadFile(env.hostPath(file), maxSPIREConfigSize)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return nil
		}
		if err != nil {
			return unreadableResult(file, err)
		}
		domain := trustDomainPattern.FindSubmatch(text)
		if domain == nil {
			return warningResult(file, "", "cannot find the trust domain of this SPIRE server")
		}
		for _, c := range env.config.Certificates {
			if id, err := url.Parse(c.URI); err == nil && c.URI != "" && id.Host == string(domain[1]) {
				return problemResult(file, "", "this SPIRE server owns %s, but certificate %s requests %s from OpenBao", domain[1], c.Name, c.URI)
			}
		}
		return okResult(file, "SPIRE owns %s, and no certificate in agent.toml uses that trust domain", domain[1])
	})
}
