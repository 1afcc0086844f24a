<?xml version="1.0" encoding="UTF-8"?>
{%- macro count(element) %}{{ tests | selectattr("element", "eq", element) | list | length }}{% endmacro %}
{%- macro totals() %}name="{{ name }}" tests="{{ tests | length }}" failures="{{ count('failure') }}" errors="{{ count('error') }}" skipped="{{ count('skipped') }}" time="{{ time }}"{% endmacro %}
<testsuites {{ totals() }}>
  <testsuite {{ totals() }}>
  {%- for test in tests %}
    <testcase classname="{{ name }}" name="{{ test.name }}" time="{{ test.time }}">
      <{{ test.element }}{% if test.element != "system-out" %} message="{{ test.message }}"{% endif %}>{{ test.message }}</{{ test.element }}>
    </testcase>
  {%- endfor %}
  </testsuite>
</testsuites>
