# The lookups and modules of community.hashi_vault.
- hosts: localhost
  gather_facts: false
  vars:
    ansible_hashi_vault_auth_method: approle
    ansible_hashi_vault_role_id: app
  tasks:
    # The lookups do not expand templates in their variables.
    - ansible.builtin.set_fact:
        ansible_hashi_vault_secret_id: "{{ lookup('env', 'SECRET_ID') }}"
    - community.hashi_vault.vault_kv2_write:
        path: app/db
        data: { password: "{{ item }}" }
        read_before_write: true
      loop: [one, two, two]
      register: writes
    - ansible.builtin.assert:
        that:
          - writes.results | map(attribute='changed') == [true, true, false]
          - lookup('community.hashi_vault.hashi_vault', 'secret/data/app/db:password') == 'two'
          - lookup('community.hashi_vault.vault_kv2_get', 'app/db', version=1).secret.password == 'one'
          - lookup('community.hashi_vault.vault_list', 'secret/metadata/app').data['keys'] == ['db']
