// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

// A variation is a common way in which a deployment differs from the program's defaults.
type variation string

const (
	tlsOnly      variation = "TLS only"
	withPassword variation = "a password"
	twoInstances variation = "two instances"
	earlierCert  variation = "an earlier certificate"
)

var variations = []variation{tlsOnly, withPassword, twoInstances, earlierCert}

// A deployment describes one configuration of a program. Its scripts run in the container, in the
// order of the fields. In scripts, $PG is the PostgreSQL version.
type deployment struct {
	name string
	// covers lists the variations that this deployment tests. With earlierCert, the program
	// initially serves a self-signed certificate.
	covers []variation

	prepareScript string            // script that runs before the profile is resolved
	unit, probe   string            // overrides for the profile's values in agent.toml
	unitByRelease map[string]string // overrides for the unit name, keyed by Debian release
	// addScript adds the profile's suggested lines to the program's configuration. $1 holds the
	// lines, and $2 the sentence that introduces them. If addScript is empty, the program's default
	// script is used.
	addScript    string
	hardenScript string // script that runs after addScript, before the program starts
	wantHint     string // text that the first renewal must print
	// switchOverScript is a script that does what wantHint suggests. If it is empty, the test replaces
	// the paths of the earlier certificate in the program's configuration.
	switchOverScript     string
	secondAddress        string // another address that must serve each certificate
	afterFirstCertScript string // script that runs once the first certificate is served

	// wantFailure, if set, lists substrings of the error that the next renewal must report. The
	// service must stay up despite the error.
	wantFailure []string
	// fixScript applies the fix that the failed renewal suggests. If it is empty, the test sets
	// action = "restart".
	fixScript string

	finalCheck    string // script that must succeed at the end
	cleanupScript string // script that reverts changes outside /etc
}

// A profileTest lists the deployments of a built-in profile, and explains why the remaining
// variations do not apply.
type profileTest struct {
	profile         string
	deployments     []deployment
	notApplicable   map[variation]string
	skippedReleases map[string]string // reason why a Debian release is skipped, keyed by release
}

// testPassword is part of every password, so that one search of a log finds any leaked password.
const testPassword = "hunter2"

// These reasons for skipping a variation or a Debian release are shared by several profiles.
// runDeployment checks in each container that the reason reasonNoTemplate is true.
const (
	reasonNoLogin    = "the agent does not log in to reload it, and the probe ends after the handshake"
	reasonNoTemplate = "its package has no template unit for a second instance"
	reasonNoPackage  = "Debian has no package of it"
)

var (
	singleInstanceReasons = map[variation]string{withPassword: reasonNoLogin, twoInstances: reasonNoTemplate}
	hardenedVariations    = []variation{tlsOnly, earlierCert}
)

// tlsOnlyByDefaultTest returns the test for a program that has no plaintext port once the suggested lines
// are added.
func tlsOnlyByDefaultTest(profile string) profileTest { return tlsOnlyByScriptTest(profile, "") }

// tlsOnlyByScriptTest returns the test for a program whose plaintext port has to be disabled by the given
// script.
func tlsOnlyByScriptTest(profile, script string) profileTest {
	return profileTest{profile: profile, notApplicable: singleInstanceReasons, deployments: []deployment{{name: "hardened", covers: hardenedVariations, hardenScript: script}}}
}

// profileTests has a row for each built-in profile. Exim is last, because installing it removes
// Postfix.
var profileTests = []profileTest{
	tlsOnlyByScriptTest("nginx", `rm /etc/nginx/sites-enabled/default`),
	{profile: "apache", notApplicable: map[variation]string{withPassword: reasonNoLogin}, deployments: []deployment{
		{name: "hardened", covers: hardenedVariations, hardenScript: `sed -i '/^Listen 80/d' /etc/apache2/ports.conf`},
		{
			name: "second instance", covers: []variation{twoInstances}, unit: "apache2@b.service",
			prepareScript: `systemctl start apache2; cp -a /etc/apache2 /etc/apache2-b; mkdir -p /var/log/apache2-b; echo Listen 443 >/etc/apache2-b/ports.conf`,
			addScript: `APACHE_CONFDIR=/etc/apache2-b a2enmod -q ssl
				printf '<VirtualHost *:443>\nSSLEngine on\n%s\n</VirtualHost>\n' "$1" >/etc/apache2-b/sites-enabled/omen.conf`,
		},
	}},
	tlsOnlyByDefaultTest("haproxy"),
	{profile: "postgresql", deployments: postgresDeployments},
	{
		profile: "bind", notApplicable: singleInstanceReasons, skippedReleases: map[string]string{debian11: "BIND 9.16 has no TLS"},
		deployments: []deployment{{name: "hardened", covers: hardenedVariations, hardenScript: `sed -i '/listen-on { any; }/d; /listen-on-v6/s/any/none/' /etc/bind/named.conf.options`}},
	},
	{profile: "caddy", notApplicable: singleInstanceReasons, skippedReleases: map[string]string{debian11: reasonNoPackage}, deployments: caddyDeployments},
	{profile: "cockpit", notApplicable: singleInstanceReasons, deployments: []deployment{{
		name: "certificate named after the host", covers: hardenedVariations, // Cockpit redirects to TLS by default
		hardenScript:     `cd /etc/cockpit; for end in crt key; do cp ws-certs.d.old/cockpit.$end ws-certs.d/web5.example.test.$end; done`,
		wantHint:         "alphabetically last",
		switchOverScript: `mv /etc/cockpit/ws-certs.d/web5.* /etc/cockpit`,
	}}},
	tlsOnlyByDefaultTest("docker-registry"),
	tlsOnlyByScriptTest("dovecot", `echo 'ssl = required' >/etc/dovecot/conf.d/98-required.conf`),
	tlsOnlyByScriptTest("lighttpd", `echo 'server.bind = "/run/lighttpd/plain.sock"' >/etc/lighttpd/conf-enabled/09-no-port.conf`),
	{profile: "mariadb", deployments: mariadbDeployments},
	{profile: "mosquitto", notApplicable: map[variation]string{twoInstances: reasonNoTemplate}, deployments: []deployment{{
		name: "hardened", covers: []variation{tlsOnly, withPassword, earlierCert},
		addScript: `printf '%s\n' "$1" >/etc/mosquitto/conf.d/omen.conf`,
		hardenScript: `cd /etc/mosquitto; mosquitto_passwd -b -c passwd app ` + testPassword + `; chown mosquitto passwd
			printf 'allow_anonymous false\npassword_file /etc/mosquitto/passwd\n' >>conf.d/omen.conf`,
	}}},
	{
		profile: "nats", notApplicable: map[variation]string{twoInstances: reasonNoTemplate}, skippedReleases: map[string]string{debian11: reasonNoPackage},
		deployments: []deployment{{
			name: "hardened", covers: []variation{tlsOnly, withPassword, earlierCert},
			hardenScript: `echo 'authorization { user: app, password: "` + testPassword + `" }' >>/etc/nats-server.conf`,
		}},
	},
	{profile: "node-exporter", notApplicable: singleInstanceReasons, deployments: []deployment{{
		name: "hardened", covers: hardenedVariations,
		addScript: `printf '%s\n' "$1" >/etc/node-exporter-web.yml
			flag=--web.config.file=
			dpkg --compare-versions "$(dpkg-query -W -f '${Version}' prometheus-node-exporter)" ge 1.5 || flag=--web.config=
			printed=$(printf '%s\n' "$2" | grep -o -e "$flag[^ )]*")
			sed -i "s|^ARGS=\"|&$printed|" /etc/default/prometheus-node-exporter`,
	}}},
	{
		profile: "openbao", deployments: []deployment{{name: "earlier certificate", covers: []variation{earlierCert}}},
		notApplicable: map[variation]string{tlsOnly: "the profile is for a listener of its own, which has only TLS", withPassword: reasonNoLogin, twoInstances: reasonNoTemplate},
	},
	{profile: "postfix", notApplicable: map[variation]string{withPassword: reasonNoLogin}, deployments: []deployment{
		{name: "hardened", covers: hardenedVariations, hardenScript: `postconf smtpd_tls_security_level=encrypt`},
		{
			name: "second instance", covers: []variation{twoInstances}, unit: "postfix@postfix-b.service", probe: "smtp://127.0.0.1:2525",
			unitByRelease: map[string]string{debian13: "postfix@b.service"},
			prepareScript: `postmulti -e init; postmulti -I postfix-b -e create; postmulti -i postfix-b -e enable
				postconf -c /etc/postfix-b master_service_disable= smtpd_tls_security_level=may smtpd_relay_restrictions=reject
				sed -i 's/^smtp\( *inet\)/2525\1/' /etc/postfix-b/master.cf`,
			addScript: `printf '%s\n' "$1" >>/etc/postfix-b/main.cf`,
		},
	}},
	tlsOnlyByDefaultTest("prometheus"),
	tlsOnlyByScriptTest("rabbitmq", `echo 'listeners.tcp = none' >>/etc/rabbitmq/rabbitmq.conf`),
	{profile: "redis", deployments: redisDeployments},
	{profile: "slapd", notApplicable: singleInstanceReasons, deployments: []deployment{{
		name: "hardened", covers: hardenedVariations,
		addScript: `case $2 in
			*"with slapmodify -n 0,"*) printf '%s\n' "$1" | runuser -u openldap -- slapmodify -n 0 ;;
			*) systemctl start slapd; printf '%s\n' "$1" | $(printf '%s\n' "$2" | grep -o 'ldapmodify[^,]*')
			esac`,
		hardenScript: `echo 'SLAPD_SERVICES="ldaps:/// ldapi:///"' >>/etc/default/slapd`,
	}}},
	{profile: "spire-client", skippedReleases: map[string]string{debian11: reasonNoPackage, debian12: reasonNoPackage, debian13: reasonNoPackage}},
	tlsOnlyByScriptTest("unbound", `sed -i '/^interface: lo$/d' /etc/unbound/unbound.conf.d/omen.conf`),
	{
		profile: "exim", notApplicable: map[variation]string{tlsOnly: "a mail exchanger must accept senders without TLS", withPassword: reasonNoLogin, twoInstances: reasonNoTemplate},
		deployments: []deployment{{
			name: "earlier certificate", covers: []variation{earlierCert},
			prepareScript: `[ ! -d /opt/exim ] || { export DEBIAN_FRONTEND=noninteractive; dpkg --purge --force-depends postfix; dpkg --install /opt/exim/*.deb; }`,
			addScript:     `printf '%s\n' "$1" >>/etc/exim4/exim4.conf.localmacros`,
		}},
	},
}

var postgresDeployments = []deployment{
	{
		name: "hardened", covers: []variation{tlsOnly, withPassword, earlierCert},
		hardenScript: `chown postgres /etc/ssl/postgresql.old/*.key; chmod 0600 /etc/ssl/postgresql.old/*.key
			printf 'local all all scram-sha-256\nhostssl all all all scram-sha-256\n' >/etc/postgresql/$PG/main/pg_hba.conf`,
	},
	{
		name: "two clusters", covers: []variation{twoInstances}, secondAddress: "postgres://127.0.0.1:5433",
		prepareScript: `pg_createcluster --port 5433 $PG new -- --no-sync`,
		addScript:     `printf '%s\n' "$1" | tee -a /etc/postgresql/$PG/*/postgresql.conf`,
		finalCheck:    `for name in main new; do systemctl show -p After postgresql@$PG-$name | grep omen-agent-unseal.service; done`,
		cleanupScript: `rm -rf /var/lib/postgresql/$PG/new`,
	},
}

var caddyDeployments = []deployment{
	{name: "hardened", covers: hardenedVariations},
	{
		name:                 "unit without --force",
		afterFirstCertScript: `sed 's/ --force//' /lib/systemd/system/caddy.service >/etc/systemd/system/caddy.service; systemctl daemon-reload`,

		wantFailure: []string{"reload caddy", "add --force to caddy reload in ExecReload= of caddy.service"},
		fixScript:   `sed -i '/^ExecReload=/s/$/ --force/' /etc/systemd/system/caddy.service; systemctl daemon-reload`,
	},
	{
		name:                 "admin off",
		afterFirstCertScript: `sed -i 's/^default_sni/admin off\n&/' /etc/caddy/Caddyfile; systemctl restart caddy`,

		wantFailure: []string{"reload caddy", "journalctl -u caddy.service"},
	},
}

const (
	setRootPasswordScript = `mariadb -e "ALTER USER root@localhost IDENTIFIED BY '` + testPassword + `'"`
	resetAccountsScript   = `MYSQL_PWD=` + testPassword + ` mariadb -e 'ALTER USER mysql@localhost ACCOUNT UNLOCK; ALTER USER root@localhost IDENTIFIED VIA unix_socket'`
)

var mariadbDeployments = []deployment{
	{name: "hardened", covers: hardenedVariations, hardenScript: `echo 'require_secure_transport = ON' >>/etc/mysql/mariadb.conf.d/90-omen.cnf`},
	{name: "root password without .my.cnf", covers: []variation{withPassword}, afterFirstCertScript: setRootPasswordScript, cleanupScript: resetAccountsScript},
	{
		name: "no account without a password", cleanupScript: resetAccountsScript,
		afterFirstCertScript: `mariadb -e 'ALTER USER mysql@localhost ACCOUNT LOCK'; ` + setRootPasswordScript,

		wantFailure: []string{"Access denied"},
	},
	{
		name: "second instance", covers: []variation{twoInstances}, unit: "mariadb@b.service", probe: "mysql://127.0.0.1:3307",
		prepareScript: `systemctl start mariadb; install -d -o mysql -g mysql /var/lib/mysql-b
			printf '[mariadbd.b]\nport=3307\ndatadir=/var/lib/mysql-b\nsocket=/run/mysqld/b.sock\npid-file=/run/mysqld/b.pid\n' >/etc/mysql/mariadb.conf.d/80-b.cnf`,
	},
}

// redisDeployment returns a Redis deployment that appends lines to redis.conf.
func redisDeployment(name, lines string, covers ...variation) deployment {
	return deployment{name: name, covers: covers, addScript: `printf '%s\n' "$1" >>/etc/redis/redis.conf`, hardenScript: "cat >>/etc/redis/redis.conf <<'END'\n" + lines + "\nEND"}
}

// withExpectedFailure returns a copy of d in which hardenScript runs only after the first
// certificate is served. The next renewal must then fail with an error that contains all
// substrings.
func (d deployment) withExpectedFailure(substrings ...string) deployment {
	d.afterFirstCertScript = d.hardenScript + "\nsystemctl restart redis-server"
	d.hardenScript = ""
	d.wantFailure = substrings
	return d
}

// testPasswordHash is the SHA-256 of testPassword, the format in which ACL SAVE stores passwords.
const testPasswordHash = "f52fbd32b2b3b86ff88ef6c490628285f482af15ddcb29541f94bcf526a3f6c7"

var redisDeployments = []deployment{
	redisDeployment("earlier certificate", "", earlierCert),
	redisDeployment("quoted password", `requirepass "`+testPassword+` \"x\" \x41\\"`, withPassword),
	redisDeployment("TLS only", "port 0\nrequirepass '"+testPassword+"'", tlsOnly),
	redisDeployment("ACL for the default user", "user default on >"+testPassword+" ~* +@all"),
	redisDeployment("renamed CONFIG", "rename-command CONFIG "+testPassword),
	redisDeployment("Unix socket", "port 0\nunixsocket /run/redis/redis.sock"),
	redisDeployment("hashed password", "user default on #"+testPasswordHash+" ~* +@all").withExpectedFailure("no clear-text password", "NOAUTH"),
	{
		name: "include that only root can read", addScript: `printf '%s\n' "$1" >>/etc/redis/redis.conf`,
		afterFirstCertScript: `install -m 0600 /dev/null /etc/root-only.conf; echo 'include /etc/root-only.conf' >>/etc/redis/redis.conf`,

		wantFailure: []string{"/etc/root-only.conf: permission denied"},
		fixScript:   `sed -i /root-only/d /etc/redis/redis.conf`,
	},
	{
		name: "ACL file in an include", addScript: `printf '%s\n' "$1" >/etc/redis/tls.conf`,
		hardenScript: `cd /etc/redis; echo 'include /etc/redis/tls.conf' >>redis.conf; printf 'port 0\naclfile /etc/redis/users.acl\n' >>tls.conf
			printf 'user default off\nuser app on >app ~* +@all -@admin\nuser admin on >` + testPassword + ` ~* +@all\n' >users.acl`,
	},
	{
		name: "second instance", covers: []variation{twoInstances}, unit: "redis-server@b.service",
		prepareScript: `systemctl start redis-server
			printf 'port 6390\nbind 127.0.0.1\ndir /var/lib/redis\nsave ""\ndbfilename b.rdb\nrequirepass ` + testPassword + `\n' >/etc/redis/redis-b.conf`,
		addScript:  `printf '%s\n' "$1" >>/etc/redis/redis-b.conf`,
		finalCheck: `systemctl show -p After redis-server@other | grep omen-agent-unseal.service`,
	},
}
