// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"fmt"
	"os"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// StoreJoinDocument stores a join document as "omen init" does, and returns its digest.
func (f *Fleet) StoreJoinDocument() string {
	f.t.Helper()
	ca, err := os.ReadFile(f.server.cluster.CAFile)
	must.OK(f.t, err)
	document, err := joindoc.Document{
		Addresses: f.server.cluster.Addresses(), Namespace: f.Namespace, AuthPath: AuthPath, Role: AuthRole, ServerCA: string(ca),
		PKI: joindoc.Mount{Path: PKIPath, Root: f.rootPEM(PKIPath)}, KeylimeClients: &joindoc.Mount{Path: ClientsPKIPath, Root: f.rootPEM(ClientsPKIPath)},
	}.Encode()
	must.OK(f.t, err)
	digest := joindoc.Digest(document)
	f.Write(AuthPath+"/join-document", map[string]any{"document": string(document)})
	f.Write(AuthPath+"/fleet", map[string]any{"revision": f.Read(AuthPath + "/fleet")["revision"], "join_document": digest})
	return digest
}

func (f *Fleet) rootPEM(mount string) string {
	return fmt.Sprint(f.Read(mount + "/cert/ca")["certificate"])
}

// StartProxy starts a fault-injecting proxy in front of OpenBao. The proxy stops when the test
// ends.
func (f *Fleet) StartProxy() *baotest.Proxy {
	f.t.Helper()
	proxy, err := f.server.cluster.Nodes[0].StartProxy()
	must.OK(f.t, err)
	f.t.Cleanup(func() { must.OK(f.t, proxy.Close()) })
	return proxy
}
