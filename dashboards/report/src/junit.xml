<?xml version="1.0" encoding="UTF-8"?>
{%- macro count(element) %}{{ tests | selectattr("element", "eq", element) | list | length }}{% endmacro %}
{%- macro totals() %}name="{{ name }}" tests="{{ tests | length }}" failures="{{ count('failure') }}" errors="{{ count('error') }}" skipped="{{ count('skipped') }}" time="{{ time }}"{% endmacro %}
<testsuites {{ totals() }}>
  <testsuite {{ totals() }}>
  {%- for test in tests %}
    <testcase classname="{{ name }}" name="{{ test.name }}" time="{{ test.time }}">
      {%- if test.element %}
      <{{ test.element }} message="{{ test.message }}">{{ test.message }}</{{ test.element }}>
      {%- endif %}
      {%- if test.output %}
      <system-out>{% for line in test.output %}{% if not loop.first %}
{% endif %}{{ line }}{% endfor %}</system-out>
      {%- endif %}
    </testcase>
  {%- endfor %}
  </testsuite>
</testsuites>
