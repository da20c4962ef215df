<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="4" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair name="stonith-enabled" value="false" id="cib-bootstrap-options-stonith-enabled"/>
        <nvpair name="no-quorum-policy" value="ignore" id="cib-bootstrap-options-no-quorum-policy"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="lb1"/>
      <node id="2" uname="lb2"/>
    </nodes>
    <resources>
      <primitive id="one" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="one-instance_attributes">
          <nvpair name="ip" value="192.0.2.101" id="one-instance_attributes-ip"/>
          <nvpair name="cidr_netmask" value="255.255.255.0" id="one-instance_attributes-cidr_netmask"/>
        </instance_attributes>
      </primitive>
      <primitive id="two" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="two-instance_attributes">
          <nvpair name="ip" value="192.0.2.102" id="two-instance_attributes-ip"/>
        </instance_attributes>
      </primitive>
      <clone id="webs">
        <primitive id="web" class="systemd" type="nginx">
          <meta_attributes id="web-meta_attributes">
            <nvpair name="migration-threshold" value="0" id="web-meta_attributes-migration-threshold"/>
          </meta_attributes>
        </primitive>
      </clone>
      <clone id="gateways">
        <primitive id="gateway" class="ocf" provider="pacemaker" type="ping">
          <instance_attributes id="gateway-instance_attributes">
            <nvpair name="host_list" value="192.0.2.254" id="gateway-instance_attributes-host_list"/>
          </instance_attributes>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_colocation id="one-with-web" score="INFINITY" rsc="one" with-rsc="webs"/>
      <rsc_colocation id="two-with-web" score="INFINITY" rsc="two" with-rsc="webs"/>
      <rsc_colocation id="apart" score="-100" rsc="one" with-rsc="two"/>
      <rsc_order id="web-first" kind="Mandatory" first="webs" then="one"/>
      <rsc_location id="connected" rsc="one">
        <rule score="-INFINITY" boolean-op="or" id="connected-rule">
          <expression operation="not_defined" attribute="pingd" id="connected-rule-expression"/>
          <expression operation="lte" attribute="pingd" value="0" id="connected-rule-expression-0"/>
        </rule>
      </rsc_location>
      <rsc_location id="home" rsc="one" score="50" node="lb1"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="rsc-options">
        <nvpair name="resource-stickiness" value="100" id="rsc-options-resource-stickiness"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
  <status/>
</cib>
