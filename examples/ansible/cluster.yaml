# Sets up a cluster on Debian or Ubuntu. docs/rudder/unattended.md explains it.
#
#   ansible-playbook -i inventory.ini -e package=/path/to/rudder_VERSION_amd64.deb cluster.yaml
#
# The first run makes two tokens, in the directory `tokens` beside the inventory. Keep them, and keep them secret.
- name: Set up a Rudder cluster
  hosts: servers:workers
  become: true
  gather_facts: false
  vars:
    random: {length: 64, chars: 0123456789abcdef}
    server_token: "{{ lookup('password', inventory_dir ~ '/tokens/server', **random) }}"
    worker_token: "{{ lookup('password', inventory_dir ~ '/tokens/worker', **random) }}"
    files:
      server:
        config.yaml: |
          server: {{ groups.servers | to_json }}
          control-plane: true
          token-file: /etc/rudder/token
          worker-token-file: /etc/rudder/worker-token
        token: "{{ server_token }}"
        worker-token: "{{ worker_token }}"
      worker:
        config.yaml: |
          server: {{ groups.servers | to_json }}
          token-file: /etc/rudder/token
        token: "{{ worker_token }}"
    own_files: "{{ files.server if 'servers' in group_names else files.worker }}"

  tasks:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ package }}", dest: /var/cache/rudder.deb, mode: "644"}

    # Only once: an upgrade must take the machines in order.
    - name: Install it
      ansible.builtin.command: {cmd: apt-get install --yes /var/cache/rudder.deb, creates: /usr/bin/rudder}

    - name: Create the directory of the settings
      ansible.builtin.file: {path: /etc/rudder, state: directory, mode: "755"}

    - name: Write the settings and the tokens
      ansible.builtin.copy: {content: "{{ own_files[item] }}", dest: "/etc/rudder/{{ item }}", mode: "600"}
      loop: "{{ own_files | list }}"
      diff: false
      notify: Restart where it runs

    - name: Check them
      ansible.builtin.command: rudder check-config
      changed_when: false

    - name: Apply changed settings
      ansible.builtin.meta: flush_handlers

    - name: Start Rudder
      ansible.builtin.systemd: {name: rudder, enabled: true, state: started, no_block: true}

    - name: Wait until the node is in the cluster
      ansible.builtin.command: systemctl show rudder --value --property StatusText
      register: status
      until: status.stdout is search('The cluster is ready|is a node of the cluster')
      retries: 100
      delay: 3
      changed_when: false

  handlers:
    - name: Restart where it runs
      ansible.builtin.command: systemctl try-restart rudder
      throttle: 1
