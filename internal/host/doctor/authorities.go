// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"crypto/x509"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

// urgency is how a check ends by the level of an alarm.
var urgency = map[alarm.Level]Status{alarm.None: OK, alarm.Warning: Warning, alarm.Critical: Problem}

// judgeCA says when a CA ends that issues certificates of this lifetime.
func judgeCA(about string, cert *x509.Certificate, lifetime time.Duration) []Result {
	now := time.Now()
	return result(urgency[alarm.NearCA(cert.NotBefore, cert.NotAfter, now, lifetime)], about, "", "%s, %s", trust.AuthorityOf(cert).DescribeExpiry(now), cert.NotAfter.Format(time.DateOnly))
}

func checkAnchors(_ context.Context, p *exam) []Result {
	var files []string
	for _, c := range p.config.Certificates {
		if c.Anchor != "" && !slices.Contains(files, c.Anchor) {
			files = append(files, c.Anchor)
		}
	}
	if p.config.SystemTrust() != "" && p.config.PKI.Anchor != "" && !slices.Contains(files, p.config.PKI.Anchor) {
		files = append(files, p.config.PKI.Anchor)
	}
	return append(eachOf(files, "agent.toml names no root", func(file string) []Result {
		return eachOf(p.agent.Roots(file), file+" holds no root", func(root *x509.Certificate) []Result { return judgeCA(file, root, 0) })
	}), checkSystemStore(p)...)
}

// checkSystemStore says whether programs trust the roots, if agent.toml asks for that.
func checkSystemStore(p *exam) []Result {
	if p.config.SystemTrust() == "" || p.config.PKI.Anchor == "" {
		return nil
	}
	return collect(p.state().VerifyStore(), func(f install.Finding) []Result { return p.judge(f.Certificate, f.Err, f.Check+" "+f.Detail) })
}

// checkCAs asks the mounts, so that it knows of a CA that has issued nothing here yet.
func checkCAs(ctx context.Context, p *exam) []Result {
	return eachOf(p.config.Mounts(), noCertificate, func(path string) []Result {
		chain, err := p.agent.OpenBao().CAChain(ctx, path)
		if err != nil {
			return p.failed(path, err)
		}
		return eachOf(chain, path+" has no CA", func(ca *x509.Certificate) []Result { return judgeCA(path, ca, longest(p.state().Certificates, path)) })
	})
}

// longest is for how long a mount is asked to sign at most.
func longest(certs []agent.Certificate, path string) (lifetime time.Duration) {
	for _, c := range certs {
		if c.Wanted.Path == path {
			lifetime = max(lifetime, c.Wanted.TTL.Duration)
		}
	}
	return lifetime
}

func checkCRLs(ctx context.Context, p *exam) []Result {
	return eachOf(p.config.Mounts(), noCertificate, func(path string) []Result {
		end, err := p.agent.OpenBao().CRLEnds(ctx, path)
		switch left := time.Until(end); {
		case err != nil:
			return p.failed(path, err)
		case left <= 0:
			return warning(path, termsafe.Command("bao", "write", path+"/config/crl", "auto_rebuild=true"), "the revocation list expired %s ago", alarm.Span(-left))
		}
		return ok(path, "until %s", end.Format(time.RFC3339))
	})
}
