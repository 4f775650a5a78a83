// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"

	"funlab.casa/omen/bench/load"
)

// appRoleMethod returns a method that logs in with AppRole and reusable secret IDs. A tokenType of
// "default" yields service tokens.
func (s *server) appRoleMethod(ctx context.Context, name, tokenType string, clients int) (load.Method, error) {
	bodies, err := s.createAppRole(ctx, name, map[string]any{"token_type": tokenType}, clients)
	if err != nil {
		return load.Method{}, err
	}
	conns := make([]*load.Client, clients)
	for i := range clients {
		conns[i] = load.NewClient(s.leader.Address, s.roots, nil)
	}
	return load.Method{Name: name, Login: func(ctx context.Context, i int) error {
		return conns[i].Write(ctx, "auth/approle/login", bodies[i], nil)
	}}, nil
}

// createAppRole creates an AppRole role and returns a login request body for each client.
func (s *server) createAppRole(ctx context.Context, name string, settings map[string]any, clients int) ([]map[string]any, error) {
	path := "auth/approle/role/" + name
	if err := s.write(ctx, path, settings); err != nil {
		return nil, err
	}
	admin, err := s.leader.AdminClient()
	if err != nil {
		return nil, err
	}
	id, err := admin.Logical().ReadWithContext(ctx, path+"/role-id")
	if err != nil {
		return nil, err
	}
	bodies := make([]map[string]any, clients)
	for i := range clients {
		secret, err := admin.Logical().WriteWithContext(ctx, path+"/secret-id", nil)
		if err != nil {
			return nil, err
		}
		bodies[i] = map[string]any{"role_id": id.Data["role_id"], "secret_id": secret.Data["secret_id"]}
	}
	return bodies, nil
}
