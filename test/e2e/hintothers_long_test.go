// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/errhint"
)

// Other programs use or change the files that omen-agent has installed.
func TestHintsBesideOtherPrograms(t *testing.T) {
	playHints(t, []hintRow{
		{"damage during a renewal", hintsForLateDamage},
		{"program without a TPM", hintsForProgramWithoutTPM},
		{"folder in the way", hintsForForeignFolder},
	})
}

// One certificate is damaged while another of its set is issued. The agent has found it sound before.
func hintsForLateDamage(r *reader) {
	r.machine = r.lab.add(r.ctx, r.t, "verifier", testnet.Verifier)
	r.types(renewLine)
	r.beforeOpenBaoAnswers(func() error { return r.WriteFile(current+"/verifier-client.crt", []byte("damaged\n"), 0o644) })
	refused := r.sees(renewLine+" --certificate verifier", "cannot be taken over")
	damage := r.doctorSees("certificate-files", "verifier-client.crt: changed")
	refused.follow(renewLine)
	damage.isGone()
	refused.isGone()
	r.wantServed(r.ctx, r.t)
}

// beforeOpenBaoAnswers leads the host to OpenBao by a relay, which holds the first connection until act has returned.
func (r *reader) beforeOpenBaoAnswers(act func() error) {
	r.t.Helper()
	relay := must.Get(net.Listen("tcp", testnet.SpireIP+":0"))(r.t)
	once := sync.OnceValue(act)
	proxy.Relay(r.t, relay, func(context.Context) (string, error) {
		if err := once(); err != nil {
			r.t.Error(err)
		}
		return testnet.SpireIP + ":8200", nil
	})
	_, port, _ := net.SplitHostPort(relay.Addr().String())
	address := strings.Replace(testnet.BaoAddress, "8200", port, 1)
	r.types("bao write auth/tpm/config 'audiences=" + testnet.BaoAddress + "||auth/tpm," + address + "||auth/tpm'")
	r.changeConfig(r.t, testnet.BaoAddress, address)
}

// A Go program that cannot unseal keys looks at the host's files after a boot.
func hintsForProgramWithoutTPM(r *reader) {
	program := &install.Installer{Root: r.Root(), Set: install.Set{Name: "web", Folder: "/etc/web/omen"}}
	items := []install.Item{{Name: "web", Profile: install.General}}
	r.types(renewLine + " && rm -r /run/omen-agent/web")
	spoiled := must.Get(program.Spoiled(r.ctx, items))(r.t)
	if len(spoiled) != 1 {
		r.t.Fatalf("spoiled: %v", spoiled)
	}
	told := &complaint{reader: r, line: "Spoiled", words: spoiled[0].Err.Error(), text: " " + errhint.Of(spoiled[0].Err)}
	told.follow(unsealLine, "web")
	if spoiled = must.Get(program.Spoiled(r.ctx, items))(r.t); len(spoiled) > 0 {
		r.t.Errorf("still spoiled: %v", spoiled)
	}
	r.types("openssl pkey -noout -in /etc/web/omen/web.key")
}

// The agent removes files where it stages its own, but no folders.
func hintsForForeignFolder(r *reader) {
	r.types(renewLine + " && mkdir -p /etc/web/omen/.omen-next/theirs")
	r.sees(renewLine, "was not made by omen-agent").follow("rm -r").isGone()
}
