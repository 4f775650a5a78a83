// SPDX-License-Identifier: Apache-2.0

//go:build long

package autounseal

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/tpmsim"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) } // a private network namespace makes fixed ports safe

// fakeSystemctl reports every unit as active. This test starts the nodes itself; test/boot uses a
// real systemd.
const fakeSystemctl = `#!/bin/sh
case "$*" in
*LoadState*) echo loaded ;;
*ActiveState*) echo active ;;
*=Id*) echo openbao.service ;;
esac
`

// clusterTimeout limits each wait for the cluster to reach a state.
const clusterTimeout = 3 * time.Minute

const nodeConfig = `api_addr     = "https://127.0.0.1:82{n}0"
cluster_addr = "https://127.0.0.1:82{n}1"
listener "tcp" {
  address       = "127.0.0.1:82{n}0"
  tls_cert_file = "tls.crt"
  tls_key_file  = "tls.key"
}
storage "raft" {
  path    = "{root}"
  node_id = "node{n}"
  autopilot_update_interval    = "200ms"
  autopilot_reconcile_interval = "500ms"
  {join}
}
`

const retryJoinConfig = `retry_join {
    leader_api_addr     = "https://127.0.0.1:8200"
    leader_ca_cert_file = "ca.pem"
  }`

// A testNode is one OpenBao node with its own software TPM.
type testNode struct {
	Machine
	t         *testing.T
	sharedDir string // directory with the TLS files that all nodes use
	tpm       *tpmsim.TPM
	api       *api.Client
	process   *exec.Cmd
	log       strings.Builder
}

func TestClusterUnsealsAfterPowerCut(t *testing.T) {
	runtime.LockOSThread() // Pdeathsig kills the servers when this thread exits
	nodes := startNodes(t)
	shares := initCluster(t, nodes)

	t.Log("a power cut")
	simulatePowerCut(t, nodes, "", "", "")
	waitUntilReplicating(t, nodes...)
	for _, n := range nodes {
		if s := n.prepare(); !s.NeedsRestart || "https://"+s.file.Address != n.api.Address() {
			t.Errorf("%s is found at %s", n.api.Address(), s.file.Address)
		}
	}

	t.Log("another TPM, then wrong shares, then the right ones")
	must.OK(t, nodes[1].tpm.Stop())
	newTPM, err := tpmsim.DeviceState(t, 3).Start(tpmsim.Options{Dir: filepath.Dir(nodes[1].tpm.Socket())})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, newTPM.Stop()) })
	nodes[1].tpm = newTPM
	simulatePowerCut(t, nodes, "", "sealed to another TPM", "")
	waitUntilReplicating(t, nodes[0], nodes[2])
	_, err = nodes[1].api.Sys().Unseal(shares[2]) // simulate an operator who has entered one share
	must.OK(t, err)
	if err := nodes[1].prepare().StoreShares(t.Context(), parseShares(t, shares[0], strings.Repeat("00", 32)+"01")); !errors.Is(err, errWrongShares) {
		t.Fatalf("a right share and a wrong one: %v", err)
	}
	nodes[1].storeShares(shares)
	waitUntilReplicating(t, nodes...)

	t.Log("rotated shares")
	shares = rotateShares(t, waitForLeader(t, nodes).api, shares)
	waitUntilReplicating(t, nodes...)
	simulatePowerCut(t, nodes, "were changed", "were changed", "were changed")
	for _, n := range nodes {
		n.storeShares(shares)
	}
	simulatePowerCut(t, nodes, "", "", "")
	waitUntilReplicating(t, nodes...)
}

// initCluster initializes the first node, then stores the key shares on every node, which unseals
// it. It returns the shares once all nodes are Raft voters.
func initCluster(t *testing.T, nodes []*testNode) (shares []string) {
	t.Helper()
	wait.ForSuccess(t, clusterTimeout, func(context.Context) error {
		_, err := nodes[0].api.Sys().SealStatus()
		return err
	})
	initResponse, err := nodes[0].api.Sys().Init(&api.InitRequest{SecretShares: 3, SecretThreshold: 2})
	must.OK(t, err)
	t.Setenv("BAO_TOKEN", initResponse.RootToken)
	for _, n := range nodes {
		n.api.SetToken(initResponse.RootToken)
		wait.ForSuccess(t, clusterTimeout, func(context.Context) error {
			_, err := n.tryPrepare()
			return err
		})
		n.storeShares(initResponse.KeysB64)
	}
	wait.ForSuccess(t, clusterTimeout, func(context.Context) error {
		state, err := nodes[0].api.Sys().RaftAutopilotState()
		if err == nil && (state == nil || len(state.Voters) != len(nodes)) {
			err = fmt.Errorf("not all nodes vote: %v", state)
		}
		return err
	})
	return initResponse.KeysB64
}

// waitForLeader returns the active node. Key rotation needs it, because a standby would start the
// rotation itself and fail to store the result.
func waitForLeader(t *testing.T, nodes []*testNode) (leader *testNode) {
	t.Helper()
	wait.ForSuccess(t, clusterTimeout, func(context.Context) error {
		for _, leader = range nodes {
			if response, err := leader.api.Sys().Leader(); err == nil && response.IsSelf {
				return nil
			}
		}
		return errors.New("no node is active")
	})
	return leader
}

func rotateShares(t *testing.T, client *api.Client, shares []string) []string {
	t.Helper()
	rotation, err := client.Sys().RotateRootInit(&api.RotateInitRequest{SecretShares: 3, SecretThreshold: 2})
	must.OK(t, err)
	_, err = client.Sys().RotateRootUpdate(shares[0], rotation.Nonce)
	must.OK(t, err)
	result, err := client.Sys().RotateRootUpdate(shares[1], rotation.Nonce)
	must.OK(t, err)
	return result.KeysB64
}

// simulatePowerCut kills all nodes at once, restarts them and runs auto-unseal. Each node must
// unseal if its entry in wantErrors is empty, and must fail with that message otherwise.
func simulatePowerCut(t *testing.T, nodes []*testNode, wantErrors ...string) {
	t.Helper()
	for _, n := range nodes {
		must.OK(t, n.process.Process.Kill())
	}
	for _, n := range nodes {
		_ = n.process.Wait()
		must.OK(t, n.tpm.Reboot())
		n.start()
	}
	for i, err := range openbao.ParallelMap(nodes, func(n *testNode) error { _, err := n.Unseal(t.Context()); return err }) {
		s, statusErr := nodes[i].api.Sys().SealStatus()
		must.OK(t, statusErr)
		wantFailure := wantErrors[i] != ""
		hasExpectedError := err != nil && strings.Contains(err.Error(), wantErrors[i]) && strings.Contains(errhint.Of(err), ": omen auto-unseal")
		if s.Sealed != wantFailure || s.Progress != 0 || wantFailure && !hasExpectedError || !wantFailure && err != nil {
			t.Fatalf("node %d: %v, %+v", i, err, s)
		}
	}
}

// waitUntilReplicating waits until every node accepts a write and all nodes have applied the same
// Raft index.
func waitUntilReplicating(t *testing.T, nodes ...*testNode) {
	t.Helper()
	for _, n := range nodes {
		wait.ForSuccess(t, clusterTimeout, func(context.Context) error { return n.api.Sys().PutPolicy("test", "# "+time.Now().String()) })
	}
	wait.ForSuccess(t, clusterTimeout, func(context.Context) error {
		appliedIndexes := map[uint64]bool{}
		for _, n := range nodes {
			leader, err := n.api.Sys().Leader()
			if err != nil {
				return err
			}
			appliedIndexes[leader.RaftAppliedIndex] = true
		}
		if len(appliedIndexes) > 1 {
			return fmt.Errorf("the nodes are at %v", appliedIndexes)
		}
		return nil
	})
}

func startNodes(t *testing.T) (nodes []*testNode) {
	t.Helper()
	dir := t.TempDir()
	ca, err := listenerca.New("listener")
	must.OK(t, err)
	certificate, key, err := ca.IssueServerCert("bao", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	must.OK(t, err)
	for name, content := range map[string][]byte{"ca.pem": ca.PEM(), "tls.crt": certificate, "tls.key": key, "systemctl": []byte(fakeSystemctl)} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), content, 0o700))
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("BAO_CACERT", filepath.Join(dir, "ca.pem"))
	for i := range 3 {
		nodes = append(nodes, startNode(t, dir, i))
	}
	return nodes
}

func startNode(t *testing.T, dir string, i int) *testNode {
	t.Helper()
	sim, err := tpmsim.DeviceState(t, i).Start(tpmsim.Options{Dir: t.TempDir()})
	must.OK(t, err)
	n := &testNode{Root: t.TempDir(), Device: sim.Device(), t: t, sharedDir: dir, tpm: sim}
	retryJoin := ""
	if i > 0 {
		retryJoin = retryJoinConfig
	}
	config := strings.NewReplacer("{n}", fmt.Sprint(i), "{root}", n.Root, "{join}", retryJoin)
	must.OK(t, os.WriteFile(n.Root+"/node.hcl", []byte(config.Replace(nodeConfig)), 0o600))
	n.api, err = api.NewClient(nil)
	must.OK(t, err)
	must.OK(t, n.api.SetAddress(fmt.Sprintf("https://127.0.0.1:82%d0", i)))
	n.start()
	t.Cleanup(func() {
		_ = n.process.Process.Kill()
		_ = n.process.Wait()
		if output := n.log.String(); t.Failed() {
			t.Log(output[max(0, len(output)-2000):])
		}
		must.OK(t, sim.Stop())
	})
	return n
}

func (n *testNode) start() {
	n.t.Helper()
	bao, err := baotest.FindBao()
	must.OK(n.t, err)
	n.process = exec.Command(bao, "server", "-log-level=error", "-config="+n.Root+"/node.hcl")
	n.process.Dir = n.sharedDir
	n.process.Stderr = &n.log
	n.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.OK(n.t, n.process.Start())
	fakeUnitCgroup(n.t, n.Root, n.process.Process.Pid)
}

func (n *testNode) tryPrepare() (*Setup, error) {
	n.t.Setenv("BAO_ADDR", n.api.Address())
	return n.Prepare(n.t.Context())
}

func (n *testNode) prepare() *Setup {
	n.t.Helper()
	s, err := n.tryPrepare()
	must.OK(n.t, err)
	return s
}

func (n *testNode) storeShares(shares []string) {
	n.t.Helper()
	must.OK(n.t, n.prepare().StoreShares(n.t.Context(), parseShares(n.t, shares[:2]...)))
}
