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

func rivalChecks() []Check {
	return []Check{
		{
			Name: "rivals", Area: AreaInstall, root: true, run: checkRivals,
			Asks:   "nothing else touches the certificates: a timer, a service, a line of cron",
			Remedy: "disable it if it writes there; if it only reads, add it to readers in [keylime]",
		},
		{
			Name: "static-token", Area: AreaInstall, root: true, run: checkTokens,
			Asks:   "no script, unit, crontab or environment file holds a token of OpenBao, and `bao login` left none",
			Remedy: "revoke the token (bao token revoke -accessor ACCESSOR), then remove it from the file",
		},
		{
			Name: "spire-server", Area: AreaIssuing, root: true, run: checkSPIRE,
			Asks:   "no SPIRE server of this host owns the trust domain of a `uri`: a domain has one authority",
			Remedy: "remove uri from [[certificate]]; or let SPIRE federate with the PKI mount, or have its CA signed by it",
		},
	}
}

func checkRivals(ctx context.Context, p *exam) []Result {
	found, err := p.search.Find(ctx)
	results := collect(found, func(r conflict.Rival) []Result {
		seen := strings.Join(append([]string{r.Reason}, r.Remarks...), "; ")
		if r.Active {
			return warning(r.Name, r.Disable+"; if it only reads, add it to readers in [keylime]", "%s", seen)
		}
		return warning(r.Name, r.Disable, "disabled: %s", seen)
	})
	return searched(results, err, "found nothing else")
}

// searched adds to what was found what could not be read.
func searched(found []Result, err error, none string) []Result {
	if err != nil {
		return append(found, warning("", "check the named files by hand", "some files could not be read: %s", strings.ReplaceAll(err.Error(), "\n", "; "))...)
	}
	return or(found, ok("", "%s", none))
}

func checkTokens(ctx context.Context, p *exam) []Result {
	found, err := p.search.Tokens(ctx)
	results := collect(found, func(t conflict.Token) []Result {
		if t.Name == "" {
			return warning(t.File, "bao token revoke -self, then remove the file", "holds a token that bao login left")
		}
		return problem(t.File, "", "it holds a token (%s)", t.Name)
	})
	return searched(results, err, "found none")
}

// spireFiles are where SPIRE's server has its configuration by its own documents and
// packages.
var spireFiles = []string{"/etc/spire/server.conf", "/etc/spire/server/server.conf", "/opt/spire/conf/server/server.conf", "/opt/spire/conf/server.conf"}

// trustDomain is the setting in HCL and in JSON.
var trustDomain = regexp.MustCompile(`(?m)^[^#/\n]*\btrust_domain"?[ \t]*[=:][ \t]*"(?:spiffe://)?([a-z0-9._-]{1,255})/?"`)

// maxSPIRE bounds SPIRE's configuration, in bytes.
const maxSPIRE = 256 << 10

func checkSPIRE(_ context.Context, p *exam) []Result {
	return eachOf(spireFiles, "no SPIRE server is here", func(file string) []Result {
		text, err := safefs.ReadFile(p.under(file), maxSPIRE)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return nil
		}
		if err != nil {
			return unreadable(file, err)
		}
		domain := trustDomain.FindSubmatch(text)
		if domain == nil {
			return warning(file, "", "a SPIRE server; cannot find its trust domain")
		}
		for _, c := range p.config.Certificates {
			if id, err := url.Parse(c.URI); err == nil && c.URI != "" && id.Host == string(domain[1]) {
				return problem(file, "", "this SPIRE server owns %s, and certificate %s asks for %s from OpenBao", domain[1], c.Name, c.URI)
			}
		}
		return ok(file, "SPIRE owns %s; no certificate of agent.toml is in it", domain[1])
	})
}
