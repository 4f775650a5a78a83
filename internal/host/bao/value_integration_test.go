// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/wait"
)

// kvReader reads kv/shared/app with a host's token, in a dedicated namespace.
type kvReader struct {
	t       *testing.T
	admin   *devServer
	client  *Client
	session *Session
}

func newKVReader(t *testing.T, server *devServer) *kvReader {
	t.Helper()
	server.write(t, "sys/namespaces/secrets", nil)
	admin := &devServer{admin: server.admin.WithNamespace("secrets")}
	admin.write(t, "sys/policies/acl/host", map[string]any{"policy": `path "kv/data/shared/app" { capabilities = ["read"] }`})
	login, err := admin.admin.Auth().Token().Create(&api.TokenCreateRequest{
		Type: "batch", TTL: "10m", Policies: []string{"host"}, NoDefaultPolicy: true, NoParent: true})
	if err != nil {
		t.Fatal(err)
	}
	token, err := newToken(login.Auth.ClientToken)
	if err != nil {
		t.Fatal(err)
	}
	client := newTestClient(t, Config{Addresses: []string{server.address}, CAFile: server.caFile, AuthPath: "auth/tpm", Namespace: "secrets"})
	return &kvReader{t, admin, client, &Session{Token: token, Node: client.Nodes()[0], Expiry: time.Now().Add(10 * time.Minute)}}
}

func (k *kvReader) deletePath(admin *devServer, path string) {
	k.t.Helper()
	if _, err := admin.admin.Logical().Delete(path); err != nil {
		k.t.Fatal(err)
	}
}

// waitForResult reads the secret until accept returns true for the error. It has to poll because
// OpenBao mounts, moves and deletes in the background.
func (k *kvReader) waitForResult(state string, accept func(error) bool) {
	k.t.Helper()
	wait.ForSuccess(k.t, 20*time.Second, func(context.Context) error {
		_, err := k.client.ReadValues(k.t.Context(), k.session, "shared", "app")
		if !accept(err) {
			return errors.New(state + ": unexpected result: " + fmt.Sprint(err))
		}
		return nil
	})
}

func (k *kvReader) expectResult(state string, want error) {
	k.t.Helper()
	k.waitForResult(state, func(err error) bool {
		return errors.Is(err, want) && errors.Is(err, ErrNoVersions) == errors.Is(want, ErrNoVersions)
	})
}

// expectFailure waits until a read fails with a permanent *Error that has the given HTTP status.
// Such an error leaves the state of the secret unknown.
func (k *kvReader) expectFailure(state string, status int) {
	k.t.Helper()
	k.waitForResult(state, func(err error) bool {
		e, ok := errors.AsType[*Error](err)
		return ok && e.Status == status && e.Permanent() && e.Hint() != ""
	})
}

func (k *kvReader) mountID() string {
	k.t.Helper()
	id, err := k.client.KVMountID(k.t.Context(), k.session)
	if err != nil || id == "" {
		k.t.Fatalf("mount ID %q: %v", id, err)
	}
	return id
}

// testKVResponses checks which responses of the real server are treated as a missing secret.
func (s *serverFixture) testKVResponses(t *testing.T) {
	k := newKVReader(t, s.server)
	admin := k.admin
	version2 := map[string]any{"type": "kv", "options": map[string]any{"version": "2"}}

	k.expectFailure("never mounted", http.StatusNotFound)
	admin.write(t, "sys/mounts/kv", version2)
	k.expectResult("never written", ErrNoVersions)
	firstID := k.mountID()
	admin.write(t, "kv/data/shared/app", map[string]any{"data": map[string]any{"key": "value"}})
	k.expectResult("written", nil)

	admin.write(t, "sys/remount", map[string]any{"from": "kv", "to": "old"})
	k.expectFailure("moved away", http.StatusNotFound)
	k.waitForResult("moved back", func(err error) bool {
		// Moving the mount back fails until the previous remount has finished.
		_, _ = admin.admin.Logical().Write("sys/remount", map[string]any{"from": "old", "to": "kv"})
		return err == nil
	})
	if id := k.mountID(); id != firstID {
		t.Errorf("a move changed the mount ID from %s to %s", firstID, id)
	}

	k.deletePath(admin, "kv/data/shared/app")
	k.expectResult("version deleted", ErrNoValue)
	admin.write(t, "kv/destroy/shared/app", map[string]any{"versions": []int{1}})
	k.expectResult("version destroyed", ErrNoValue)
	k.deletePath(admin, "kv/metadata/shared/app")
	k.expectResult("metadata deleted", ErrNoVersions)

	k.deletePath(admin, "sys/mounts/kv")
	k.expectFailure("unmounted", http.StatusNotFound)
	admin.write(t, "sys/mounts/kv", version2)
	k.expectResult("rebuilt", ErrNoVersions)
	if k.mountID() == firstID {
		t.Error("a rebuilt mount has the ID of the old one")
	}

	k.deletePath(admin, "sys/mounts/kv")
	admin.write(t, "sys/mounts/kv", map[string]any{"type": "kv"})
	k.expectResult("KV version 1", ErrNoVersions)
	if _, err := k.client.KVMountID(t.Context(), k.session); !errors.Is(err, ErrNotKV2) {
		t.Errorf("mount ID of KV version 1: %v", err)
	}
	k.deletePath(admin, "sys/mounts/kv")
	admin.write(t, "sys/mounts/kv", map[string]any{"type": "transit"})
	k.expectFailure("another engine", http.StatusNotFound)

	k.deletePath(admin, "sys/policies/acl/host")
	k.expectResult("policy deleted", ErrReadDenied)
	k.session.Token, _ = newToken("b.not-a-token")
	k.expectFailure("invalid token", http.StatusForbidden)
	k.deletePath(s.server, "sys/namespaces/secrets")
	k.expectFailure("namespace deleted", http.StatusNotFound)
}
