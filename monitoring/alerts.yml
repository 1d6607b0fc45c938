# Alerts for memberlist nodes. They expect one scrape target for each node. A cluster is what has the same
# labels cluster, namespace, job and pool; those that you do not have do no harm. If other labels tell your
# clusters apart, add them wherever "pool" stands. The commands in the texts are for the hosts of the instances.
# docs/operations.md says what to do about each alert.
#
# After Shutdown a program can go on, and then exports the last values of its node. So where these count, nodes are
# left out whose memberlist_up is 0.
groups:
  - name: memberlist
    rules:
      - alert: MemberlistUnhealthy
        expr: >-
          memberlist_health_score >= 0.5 * (memberlist_health_score_max > 0)
          unless ignoring (about) memberlist_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} doubts its own health (score {{ $value }})"
          description: >-
            Its probes fail although other nodes answer, or others suspect it. Check whether this
            node lacks processor time, has a full network queue, or loses packets. This says if others
            reach it: memberlist doctor {{ stripPort $labels.instance }}
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistunhealthy

      # Nodes that end without Leave, and are back at once, have died too. So most have to be lost still. One crash is no
      # emergency, however small the cluster is, and whoever was lost long ago. increase extrapolates, so it cannot count to two.
      - alert: MemberlistMembersLost
        expr: >-
          max by (cluster, namespace, job, pool) (
            (memberlist_lost > 1) > 0.1 * sum without (state) (memberlist_members{state=~"alive|suspect"})
            and increase(memberlist_deaths_total[10m]) > 0.1 * sum without (state) (memberlist_members{state=~"alive|suspect"})
            and memberlist_deaths_total - min_over_time(memberlist_deaths_total[20m]) > 1
            unless memberlist_up == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "More than a tenth of the members of {{ $labels.job }} have died: {{ $value }}"
          description: >-
            Nodes crashed, or the network between them and the others is down. This names them: memberlist doctor
            {{ printf "memberlist_lost{cluster=%q,namespace=%q,job=%q,pool=%q} == %v" $labels.cluster $labels.namespace $labels.job $labels.pool $value
            | query | sortByLabel "instance" | first | label "instance" | stripPort }}
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistmemberslost

      # The maximum, since a node that was started after a death may not know of it.
      - alert: MemberlistMemberLost
        expr: max by (cluster, namespace, job, pool) (memberlist_lost unless memberlist_up == 0) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} that have been dead for an hour: {{ $value }}"
          description: >-
            The cluster still searches for them. This names them, and says what to do: memberlist doctor
            {{ printf "memberlist_lost{cluster=%q,namespace=%q,job=%q,pool=%q} > 0" $labels.cluster $labels.namespace $labels.job $labels.pool
            | query | sortByLabel "instance" | first | label "instance" | stripPort }}
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistmemberlost

      # While members come and go, each node is scraped at another moment and so shows another view. But then
      # its view changes too. That of a node that is apart stays. The text also names a node that sees what most see.
      - alert: MemberlistViewsDiffer
        expr: >-
          memberlist_view != on (cluster, namespace, job, pool) group_left
          quantile by (cluster, namespace, job, pool) (0.5, memberlist_view unless memberlist_up == 0)
          and changes(memberlist_view[3m]) == 0
          unless memberlist_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has seen other members than most nodes of {{ $labels.job }} for 5 minutes"
          description: >-
            The cluster is split, or this node never joined it, or it has another key, or two nodes have one name.
            This says which (add -label and -key-file if the cluster has them): memberlist doctor
            {{ $others := printf "memberlist_view{cluster=%q,namespace=%q,job=%q,pool=%q,instance!=%q}"
            $labels.cluster $labels.namespace $labels.job $labels.pool $labels.instance -}}
            {{ printf "%s == on () group_left quantile(0.5, %s) or on () %s" $others $others $others
            | query | sortByLabel "instance" | first | label "instance" | stripPort }} {{ stripPort $labels.instance }}
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistviewsdiffer

      - alert: MemberlistWarns
        expr: increase(memberlist_warnings_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} warns again and again: {{ $labels.kind }}"
          description: >-
            This says what is wrong; add the host that the log of the node names:
            memberlist doctor {{ stripPort $labels.instance }}
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistwarns

      - alert: MemberlistNotInSync
        expr: >-
          time() - (memberlist_push_pull_last_success_seconds > 0) > 900
          and sum without (state) (memberlist_members{state=~"alive|suspect"}) > 1
          unless memberlist_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has made no push/pull for 20 minutes"
          description: TCP between the nodes is blocked, or PushPullInterval is longer than this rule expects.
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistnotinsync

      - alert: MemberlistQueueGrowing
        expr: >-
          memberlist_broadcast_queue > 500
          and deriv(memberlist_broadcast_queue[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} hears news about members faster than gossip sends them ({{ $value }} wait)"
          description: >-
            Nodes start and stop all the time, or programs call UpdateNode too often. If that has to be so,
            raise GossipNodes or lower GossipInterval.
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistqueuegrowing

      - alert: MemberlistDropping
        expr: sum without (kind) (increase(memberlist_dropped_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops messages"
          description: >-
            The label kind of memberlist_dropped_total shows which. "user" means that messages
            arrive faster than the program handles them. "out of bounds" and "surplus" mean that
            somebody sends messages that no node would send.
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistdropping

      # Certificates that live for an hour are due when a fifth of their life is left. Nodes of an earlier version
      # do not say when theirs are due.
      - alert: MemberlistCertificateEnds
        expr: >-
          memberlist_tls_certificate_expiry_seconds - time() < 7 * 86400
          unless memberlist_tls_certificate_due_seconds > time()
          unless memberlist_up == 0
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}
          description: Replace it before it expires. Other nodes do not accept an expired certificate.
          runbook_url: https://github.com/memberlist/memberlist/blob/main/docs/operations.md#memberlistcertificateends
