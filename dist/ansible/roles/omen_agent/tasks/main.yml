# SPDX-License-Identifier: Apache-2.0
- name: Detect the package manager
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", pkg_mgr]
  when: ansible_facts.pkg_mgr is not defined

- name: Check the package manager
  ansible.builtin.assert:
    that: ansible_facts.pkg_mgr in ['apt', 'dnf', 'dnf5']
    fail_msg: This role needs apt or dnf, but the host uses {{ ansible_facts.pkg_mgr }}.
    quiet: true

- name: Check the source of the package
  ansible.builtin.assert:
    that:
      - (omen_agent_package is defined) != (omen_agent_repository is defined)
      - omen_agent_package is defined or omen_agent_signing_key is defined
    fail_msg: Set either omen_agent_package, or omen_agent_repository and omen_agent_signing_key.
    quiet: true

# The file becomes world-readable on every host, so it must not hold the private key.
- name: Check the signing key
  ansible.builtin.assert:
    that:
      - "'BEGIN PGP PUBLIC KEY BLOCK' in lookup('ansible.builtin.file', omen_agent_signing_key)"
      - "'PRIVATE KEY' not in lookup('ansible.builtin.file', omen_agent_signing_key)"
    fail_msg: >-
      {{ omen_agent_signing_key }} must contain only an ASCII-armored public key.
      Use repo/omen.asc from the machine that built the packages.
    quiet: true
  when: omen_agent_repository is defined

- name: Install omen-agent
  ansible.builtin.include_tasks:
    file: "{{ 'file' if omen_agent_package is defined else 'apt' if ansible_facts.pkg_mgr == 'apt' else 'dnf' }}.yml"

- name: Join the fleet
  ansible.builtin.import_tasks: join.yml
  vars:
    omen_agent_join_arguments: "{{ [omen_agent_server, omen_agent_join_hash, omen_agent_profiles] | flatten }}"
