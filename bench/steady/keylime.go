// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	fleetfile "funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/issuer"
)

const (
	keylimeClientsMount = "pki_keylime_clients" // the default of "omen init"

	keylimeHostTable   = "[host.%s]\ntpm = %q\naddress = %[3]q\nnginx = %[3]q\nagent = %[3]q\nattest = \"base\"\n"
	keylimeServerLines = "verifier = %[1]q\nregistrar = %[1]q\ntenant = %[1]q\n"

	// pollSeconds is so long that one poll stays current for the whole measurement.
	pollSeconds = 3600
)

// MeasureStatusWithKeylime measures the CPU time of the status timer in a fleet of o.Hosts hosts. Each host
// runs nginx and an attested Keylime agent in pull mode. The first host also runs Keylime's servers.
func MeasureStatusWithKeylime(ctx context.Context, o Options) (_ map[string]float64, err error) {
	l, err := startLifecycle(ctx, o, o.Hosts)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.close()) }()
	l.hasKeylime = true
	for _, step := range []action{
		(*lifecycle).writeFleetFile,
		(*lifecycle).switchToKeylime,
		timeOmen("apply", 0, "apply", "--yes"),
		(*lifecycle).storeExpired,
		(*lifecycle).renewAll,
		(*lifecycle).reportAttested,
	} {
		if err := step(l, ctx); err != nil {
			return nil, err
		}
	}
	timer, err := newStatusTimer(ctx, l)
	if err != nil {
		return nil, err
	}
	ratio, err := timer.cpuOverReads(ctx)
	if err != nil {
		return nil, err
	}
	return map[string]float64{"status_cpu_over_reads_keylime": ratio}, nil
}

// switchToKeylime replaces fleet.toml, and lets each host request the certificates that the new file grants.
func (l *lifecycle) switchToKeylime(ctx context.Context) error {
	var text bytes.Buffer
	fmt.Fprintf(&text, "server = %q\n", l.node.Address)
	for i, h := range l.hosts {
		id, err := h.tpm.ID()
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, keylimeHostTable, h.name, id, h.dnsName())
		if i == 0 {
			fmt.Fprintf(&text, keylimeServerLines, h.dnsName())
		}
	}
	file, err := fleetfile.Parse("fleet.toml", text.Bytes())
	if err != nil {
		return err
	}
	for _, h := range l.hosts {
		if err := h.prepareRequests(ctx, file.Find(h.name).Certificates()); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(l.dir, "fleet.toml"), text.Bytes(), 0o644)
}

// prepareRequests replaces the host's certificates.
func (h *host) prepareRequests(ctx context.Context, certificates []fleetfile.Certificate) error {
	key, err := issuer.NewKey(ctx, issuer.ModeFile, nil)
	if err != nil {
		return err
	}
	h.publicKey = key.SPKI()
	h.profiles = nil
	h.requests = map[string]signRequest{}
	for _, c := range certificates {
		wanted := issuer.Request{Name: c.Name, CommonName: c.Names[0], Usage: issuer.ServerAuth, TTL: c.TTL}
		for _, name := range c.Names[1:] {
			if ip, err := netip.ParseAddr(name); err == nil {
				wanted.IP = append(wanted.IP, ip)
			} else {
				wanted.DNS = append(wanted.DNS, name)
			}
		}
		request := signRequest{mount: pkiMount, hasAddresses: len(wanted.IP) > 0}
		if c.Keylime && c.Usage == program.UsageClient {
			request.mount = keylimeClientsMount
			wanted.Usage = issuer.ClientAuth
		}
		if request.csr, err = key.CSR(wanted); err != nil {
			return err
		}
		h.profiles = append(h.profiles, c.Name)
		h.requests[c.Name] = request
	}
	return nil
}

// reportAttested sends what the first host would report after a poll in which all Keylime agents have passed.
func (l *lifecycle) reportAttested(ctx context.Context) error {
	controller := l.hosts[0]
	defer controller.client.Close()
	session, err := controller.login(ctx, attacker.Login{})
	if err != nil {
		return err
	}
	state, err := controller.client.ReadKeylime(ctx, session)
	if err != nil {
		return err
	}
	for hosts := range slices.Chunk(state.Hosts, keylimestate.MaxUpdates) {
		poll := keylimestate.Report{Poll: &keylimestate.Poll{Interval: pollSeconds}}
		for _, h := range hosts {
			poll.Hosts = append(poll.Hosts, attestedUpdate(h))
		}
		if _, err := controller.client.ReportKeylime(ctx, session, &poll); err != nil {
			return err
		}
	}
	return nil
}

func attestedUpdate(h keylimestate.Host) keylimestate.Update {
	return keylimestate.Update{
		Host: h.Name,
		Binding: &keylimestate.Binding{
			UUID: h.Name, TPMID: h.ProvenTPMID, AK: fmt.Sprintf("%x", sha256.Sum256([]byte(h.Name))),
			Address: h.Settings.Address + ":9002", Managed: true, Revision: h.Settings.Revision,
		},
		Status: keylimestate.Status{
			UUID: h.Name, State: keylimestate.Attested,
			Checks: keylimestate.ChecksPrograms, Policy: h.Settings.Policy, IMAPCR: keylimestate.IMAPCRRequired,
		},
	}
}
