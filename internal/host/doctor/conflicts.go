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
			Description: "nothing else touches the certificates: a timer, a service, a line of cron",
			Hint:        "disable it if it writes there; if it only reads, add it to readers in [keylime]",
		},
		{
			Name: "static-token", Area: AreaInstall, needsRoot: true, run: checkStaticTokens,
			Description: "no script, unit, crontab or environment file holds a token of OpenBao, and `bao login` left none",
			Hint:        "revoke the token (bao token revoke -accessor ACCESSOR), then remove it from the file",
		},
		{
			Name: "spire-server", Area: AreaIssuing, needsRoot: true, run: checkSPIRE,
			Description: "no SPIRE server of this host owns the trust domain of a `uri`: a domain has one authority",
			Hint:        "remove uri from [[certificate]]; or let SPIRE federate with the PKI mount, or have its CA signed by it",
		},
	}
}

func checkConflictingJobs(ctx context.Context, env *checkEnv) []Result {
	found, err := env.search.Find(ctx)
	results := collectResults(found, func(r conflict.Job) []Result {
		message := strings.Join(append([]string{r.Reason}, r.Remarks...), "; ")
		if r.Active {
			return warningResult(r.Name, r.Disable+"; if it only reads, add it to readers in [keylime]", "%s", message)
		}
		return warningResult(r.Name, r.Disable, "disabled: %s", message)
	})
	return searchResults(results, err, "found nothing else")
}

// searchResults returns the results of a file search, plus a warning if err reports unreadable
// files. If the search succeeded and found nothing, it returns an OK result with emptyMessage.
func searchResults(found []Result, err error, emptyMessage string) []Result {
	if err != nil {
		return append(found, warningResult("", "check the named files by hand", "some files could not be read: %s", strings.ReplaceAll(err.Error(), "\n", "; "))...)
	}
	return resultsOr(found, okResult("", "%s", emptyMessage))
}

func checkStaticTokens(ctx context.Context, env *checkEnv) []Result {
	found, err := env.search.FindTokens(ctx)
	results := collectResults(found, func(t conflict.StaticToken) []Result {
		if t.Name == "" {
			return warningResult(t.File, "bao token revoke -self, then remove the file", "holds a token that bao login left")
		}
		return problemResult(t.File, "", "it holds a token (%s)", t.Name)
	})
	return searchResults(results, err, "found none")
}

// spireConfigPaths are the locations of the SPIRE server's configuration, according to SPIRE's
// documentation and packages.
var spireConfigPaths = []string{"/etc/spire/server.conf", "/etc/spire/server/server.conf", "/opt/spire/conf/server/server.conf", "/opt/spire/conf/server.conf"}

// trustDomainPattern matches the trust_domain setting in HCL or JSON.
var trustDomainPattern = regexp.MustCompile(`(?m)^[^#/\n]*\btrust_domain"?[ \t]*[=:][ \t]*"(?:spiffe://)?([a-z0-9._-]{1,255})/?"`)

// maxSPIREConfigSize is the size limit for SPIRE's configuration file, in bytes.
const maxSPIREConfigSize = 256 << 10

func checkSPIRE(_ context.Context, env *checkEnv) []Result {
	return checkEach(spireConfigPaths, "no SPIRE server is here", func(file string) []Result {
		text, err := safefs.ReadFile(env.hostPath(file), maxSPIREConfigSize)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return nil
		}
		if err != nil {
			return unreadableResult(file, err)
		}
		domain := trustDomainPattern.FindSubmatch(text)
		if domain == nil {
			return warningResult(file, "", "a SPIRE server; cannot find its trust domain")
		}
		for _, c := range env.config.Certificates {
			if id, err := url.Parse(c.URI); err == nil && c.URI != "" && id.Host == string(domain[1]) {
				return problemResult(file, "", "this SPIRE server owns %s, and certificate %s asks for %s from OpenBao", domain[1], c.Name, c.URI)
			}
		}
		return okResult(file, "SPIRE owns %s; no certificate of agent.toml is in it", domain[1])
	})
}
